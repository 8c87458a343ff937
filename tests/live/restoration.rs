//! A heartbeat repairs a portable lease, and never revives one.

use std::time::Duration;

use crate::live::setup::{NAME, builder, warm};
use crate::live::support::{Cluster, Live, Proxy, eventually, live_tests};

const LIMIT: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(600);

pub(crate) fn tests() -> Vec<Live> {
    live_tests![multi_thread: a_node_refuses_a_restoration_after_the_lease_has_ended]
}

async fn a_node_refuses_a_restoration_after_the_lease_has_ended() {
    for meanwhile in ["nothing", "release", "break", "deadline"] {
        let nodes = Cluster::start(3);
        let proxies = Proxy::before_each(&nodes);
        let client = |urls: Vec<String>| builder(urls).ttl(TTL).node_timeout(LIMIT).build().expect("a lock");
        let (ours, theirs) = (client(proxies.iter().map(Proxy::url).collect()), client(nodes.urls()));
        warm(&ours).await;
        let lease = ours.lock(NAME).acquire_portable().await.expect("free");
        eventually(LIMIT, || (0..3).all(|node| nodes[node].exists(NAME))).await;
        nodes[2].ask::<()>(&["DEL", NAME]);

        // Stops the restoration after two nodes have shown it the key.
        proxies[2].hold_replies();
        lease.extend(TTL).await.expect("two nodes extend");
        for node in 0..2 {
            proxies[node].hold_replies();
            nodes[node].ask::<()>(&["CONFIG", "RESETSTAT"]);
        }
        proxies[2].pass();
        let looked =
            |node: usize| nodes[node].ask::<String>(&["INFO", "commandstats"]).contains("cmdstat_pttl");
        let timers = || nodes[2].keys("redfence:restoring:*");
        eventually(LIMIT, || !timers().is_empty() && looked(0) && looked(1)).await;

        match meanwhile {
            "release" => drop(theirs.resume(NAME, TTL, None, |_| true).await.expect("held").release().await),
            "break" => drop(theirs.break_lock(NAME, "stuck").await.expect("a name")),
            "deadline" => nodes[2].ask(&["DEL", &timers()[0]]),
            _ => {}
        }
        if matches!(meanwhile, "release" | "break") {
            eventually(LIMIT, || !nodes[2].keys("redfence:ended:*").is_empty()).await;
            // A break acquires the lock once. Its key would block the restoration without a tombstone.
            assert!(theirs.drain(LIMIT).await);
        }
        proxies[2].forget();
        proxies.iter().for_each(Proxy::pass);
        let restoring = |argument: &String| argument.starts_with("redfence:restoring:");
        eventually(LIMIT, || proxies[2].seen().iter().any(|seen| seen.arguments.iter().any(restoring))).await;
        // This request follows the restoration on the same connection.
        let seen = ours
            .inspect(NAME)
            .await
            .expect("a name")
            .into_iter()
            .nth(2)
            .expect("three nodes")
            .answer
            .expect("an answer");
        assert_eq!(seen.holder == Some(lease.owner().to_string()), meanwhile == "nothing", "{meanwhile}");
    }
}
