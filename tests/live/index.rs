//! The index of leases and tombstones, which a rejoin reads.

use redfence_proto::lua::INDEX;

use crate::live::setup::{
    NAME, SOON, diskless, hold_everywhere, keys_expired, locks, measured, ms, reach_all,
};
use crate::live::support::{Live, RedisServer, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![current_thread: ordinary_use_removes_the_names_of_expired_keys]
}

async fn ordinary_use_removes_the_names_of_expired_keys() {
    let nodes = diskless(3);
    let locks = locks(&nodes);
    let _held = hold_everywhere(&locks, &nodes, "held").await;
    // Nobody releases this lease.
    locks.lock(NAME).ttl(ms(300)).timeout(SOON).acquire_portable().await.expect("free");
    keys_expired(&locks, &nodes).await;
    let names = |node: &RedisServer| node.ask::<Vec<String>>(&["ZRANGE", INDEX, "0", "-1"]);
    assert_eq!(names(&nodes[0]), ["held", NAME]);
    // What more of them leave behind: more than one sweep reads.
    let more = "for n = 1, 600 do redis.call('ZADD', KEYS[1], 0, 'expired/' .. n) end";
    nodes.iter().for_each(|node| node.ask::<()>(&["EVAL", more, "1", INDEX]));

    // One grant in 256 is followed by a sweep.
    let mut grants = 0;
    while nodes.iter().any(|node| names(node) != ["held"]) {
        assert!(grants < 20_000, "{:?}", nodes.each(names));
        for _ in 0..100 {
            locks.try_acquire(&format!("work/{grants}")).await.expect("free").release().await;
            grants += 1;
        }
        reach_all(&locks).await;
    }
    measured("index", "grants until 601 names were gone", grants);
}
