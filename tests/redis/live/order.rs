//! Clients that share nothing are served in order of arrival (`R17`).

use std::assert_matches;
use std::sync::{Arc, Mutex};

use redfence::lock::error::AcquireError;
use redfence::lock::{Mode, Overview};
use redfence::{DistributedLock, LockBuilder, LockGuard};
use redfence_proto::node::keys::Keys;
use redfence_proto::wait::waitlist::scripts::{LIST_PREFIX, TURN_PREFIX};
use tokio::task::JoinSet;

use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, ProxiedNodes, builder, diskless, locks, ms, subscribers, wait_list_entries,
    warm_up,
};
use crate::live::support::{
    Cluster, DEADLINE, Options, RedisServer, SHORT_DEADLINE, eventually, eventually_async, live,
};

fn key(prefix: &str) -> String {
    format!("{prefix}{NAME}")
}

/// A holder, and waiters that record when they are served.
struct Waiters<'a> {
    nodes: &'a Cluster,
    served: Arc<Mutex<Vec<usize>>>,
    tasks: JoinSet<()>,
    added: usize,
}

impl<'a> Waiters<'a> {
    async fn behind_holder(holder: &DistributedLock, nodes: &'a Cluster) -> (Self, LockGuard) {
        warm_up(holder).await;
        let guard = crate::live::setup::hold_everywhere(holder, nodes, NAME).await;
        (Self { nodes, served: Arc::default(), tasks: JoinSet::new(), added: 0 }, guard)
    }

    /// Adds a waiter, and returns when every node lists it.
    async fn add(&mut self, request: redfence::lock::LockRequest) -> tokio::task::AbortHandle {
        let (index, served, before) = (self.added, Arc::clone(&self.served), wait_list_entries(self.nodes));
        self.added += 1;
        let waiter = self.tasks.spawn(async move {
            let guard = request.timeout(FOREVER).acquire().await.expect("its turn");
            served.lock().expect("no panic").push(index);
            guard.release().await;
        });
        eventually(SHORT_DEADLINE, || wait_list_entries(self.nodes) >= before + self.nodes.len() as u64)
            .await;
        waiter
    }

    async fn add_client(&mut self, client: LockBuilder) -> tokio::task::AbortHandle {
        self.add(client.build().expect("a lock").lock(NAME)).await
    }

    async fn add_without_polling(&mut self, count: usize) {
        for _ in 0..count {
            self.add_client(builder(self.nodes.urls()).backoff(FOREVER, FOREVER)).await;
        }
    }

    async fn wait_until_served(&self, count: usize) -> Vec<usize> {
        for next in 1..=count {
            eventually(SHORT_DEADLINE, || self.served.lock().expect("no panic").len() >= next).await;
        }
        self.served.lock().expect("no panic").clone()
    }
}

#[live]
async fn o1_fifty_killed_waiters_do_not_block_a_live_one() {
    let proxied = ProxiedNodes::start(3);
    let (mut queue, guard) = Waiters::behind_holder(&locks(&proxied.nodes), &proxied.nodes).await;
    for _ in 0..50 {
        queue.add_client(proxied.builder()).await;
    }
    queue.add_without_polling(1).await;
    proxied.each_proxy(|proxy| proxy.cut());
    let listeners =
        |node: &RedisServer| node.ask::<Vec<String>>(&["PUBSUB", "CHANNELS", "*:redfence:*"]).len();
    eventually(SHORT_DEADLINE, || proxied.nodes.iter().all(|node| listeners(node) == 1)).await;
    guard.release().await;
    assert_eq!(queue.wait_until_served(1).await, [50]);
}

#[live]
async fn o2_short_tries_leave_no_entry_and_displace_nobody() {
    let nodes = diskless(3);
    let (mut queue, guard) = Waiters::behind_holder(&locks(&nodes), &nodes).await;
    queue.add_without_polling(2).await;
    let impatient = locks(&nodes);
    for round in 0..60 {
        assert_matches!(impatient.try_acquire(NAME).await, Err(AcquireError::Contended { .. }));
        assert!(impatient.acquire_timeout(NAME, ms(1 + round % 6)).await.is_err());
    }
    assert!(impatient.drain(SHORT_DEADLINE).await);
    assert_eq!(wait_list_entries(&nodes), 6);
    guard.release().await;
    assert_eq!(queue.wait_until_served(2).await, [0, 1]);
    eventually(SHORT_DEADLINE, || {
        !nodes.exists_anywhere(&key(LIST_PREFIX)) && !nodes.exists_anywhere(&key(TURN_PREFIX))
    })
    .await;
}

#[live]
async fn o3_waiters_keep_their_order_when_the_lists_expire() {
    let nodes = diskless(3);
    let (mut queue, guard) = Waiters::behind_holder(&locks(&nodes), &nodes).await;
    for _ in 0..4 {
        queue.add_client(builder(nodes.urls())).await;
    }
    for node in &nodes {
        assert!(node.pttl(&key(LIST_PREFIX)) > 0, "an abandoned list expires");
        node.ask::<u64>(&["DEL", &key(LIST_PREFIX)]);
    }
    eventually(SHORT_DEADLINE, || wait_list_entries(&nodes) == 12).await;
    guard.release().await;
    assert_eq!(queue.wait_until_served(4).await, [0, 1, 2, 3]);
}

#[live]
async fn o4_the_first_waiter_follows_a_holder_that_expires() {
    let nodes = diskless(3);
    let (mut queue, guard) = Waiters::behind_holder(&locks(&nodes), &nodes).await;
    guard.keep();
    for _ in 0..3 {
        queue.add_client(builder(nodes.urls())).await;
    }
    nodes.each(|node| node.ask::<u64>(&["PEXPIRE", NAME, "1"]));
    assert_eq!(queue.wait_until_served(3).await, [0, 1, 2]);
}

#[live]
async fn o5_five_hundred_waiters_are_served_in_order_at_a_flat_cost() {
    let nodes = diskless(3);
    let (mut queue, guard) =
        Waiters::behind_holder(&builder(nodes.urls()).ttl(LONG_TTL * 5).build().expect("a lock"), &nodes)
            .await;
    let clients: Vec<_> = (0..50).map(|_| locks(&nodes)).collect();
    for client in clients.iter().cycle().take(500) {
        // With a limit on attempts, each request has its own entry in the wait list.
        queue.add(client.lock(NAME).max_attempts(1_000).backoff(FOREVER, FOREVER)).await;
    }
    let script_calls = || nodes.iter().map(|node| node.calls("evalsha")).sum::<u64>();
    let before = script_calls();
    guard.release().await;
    assert_eq!(queue.wait_until_served(500).await, Vec::from_iter(0..500));
    assert!(script_calls() - before <= 500 * 3 * 3, "{} scripts after entering", script_calls() - before);
}

#[live]
async fn o6_a_holder_that_asks_again_goes_to_the_back() {
    for mode in [Mode::Fenced, Mode::Classic] {
        let nodes = diskless(3);
        let client = || builder(nodes.urls()).mode(mode).backoff(FOREVER, FOREVER);
        let repeater = client().build().expect("a lock");
        let (mut queue, guard) = Waiters::behind_holder(&client().build().expect("a lock"), &nodes).await;
        let served = Arc::clone(&queue.served);
        queue.tasks.spawn(async move {
            for _ in 0..2 {
                let guard = repeater.acquire(NAME).await.expect("its turn");
                served.lock().expect("no panic").push(9);
                guard.release().await;
            }
        });
        eventually(SHORT_DEADLINE, || wait_list_entries(&nodes) == 3).await;
        for _ in 0..3 {
            queue.add_client(client()).await;
        }
        guard.release().await;
        assert_eq!(queue.wait_until_served(5).await, [9, 0, 1, 2, 9], "{mode:?}");
    }
}

#[live]
async fn o7_three_nodes_with_three_different_heads_serve_everyone() {
    let nodes = diskless(3);
    let (mut queue, guard) = Waiters::behind_holder(&locks(&nodes), &nodes).await;
    queue.add_without_polling(3).await;
    let members: Vec<String> = nodes[0].ask(&["ZRANGE", &key(LIST_PREFIX), "0", "-1"]);
    for (node, head) in nodes.iter().zip(&members) {
        node.ask::<u64>(&["ZADD", &key(LIST_PREFIX), "0", head]);
    }
    guard.release().await;
    assert_eq!(queue.wait_until_served(3).await.len(), 3);
}

#[live]
async fn paused_waiters_lose_their_turn_and_keep_their_ticket() {
    let proxied = ProxiedNodes::start(3);
    let (mut queue, guard) = Waiters::behind_holder(&locks(&proxied.nodes), &proxied.nodes).await;
    for _ in 0..2 {
        queue.add_client(proxied.builder().node_timeout(DEADLINE).backoff(FOREVER, FOREVER)).await;
    }
    let running = locks(&proxied.nodes);
    let third = tokio::spawn(async move { running.acquire_timeout(NAME, DEADLINE).await });
    eventually(SHORT_DEADLINE, || wait_list_entries(&proxied.nodes) == 9).await;
    queue.add_without_polling(1).await;
    proxied.each_proxy(|proxy| proxy.hold_replies());
    guard.release().await;
    let guard = third.await.expect("no panic").expect("two turns have expired");
    proxied.each_proxy(|proxy| proxy.pass());
    // A node on which a paused waiter's turn ended late may have refused the third waiter. The lock is free
    // on that node, so one waiter has the turn there instead of being listed.
    let holding = || proxied.nodes.iter().filter(|node| node.ask(&["EXISTS", NAME]));
    let lists_all = |node: &RedisServer| node.ask::<u64>(&["ZCARD", &key(LIST_PREFIX)]) == 3;
    eventually(SHORT_DEADLINE, || holding().count() >= 2 && holding().all(lists_all)).await;
    guard.release().await;
    assert_eq!(queue.wait_until_served(3).await, [0, 1, 2]);
}

#[live]
async fn a_cancelled_waiter_passes_on_its_turn() {
    let proxied = ProxiedNodes::start(3);
    let (mut queue, guard) = Waiters::behind_holder(&locks(&proxied.nodes), &proxied.nodes).await;
    let first = queue.add_client(proxied.builder().backoff(FOREVER, FOREVER)).await;
    queue.add_without_polling(1).await;
    proxied.each_proxy(|proxy| proxy.hold_replies());
    guard.release().await;
    // Prolong the turn, so that only the waiter's cancellation can end it within the deadline.
    eventually(SHORT_DEADLINE, || {
        proxied.nodes.iter().all(|node| node.ask(&["PEXPIRE", &key(TURN_PREFIX), "600000"]))
    })
    .await;
    let refused = locks(&proxied.nodes).try_acquire(NAME).await;
    assert_matches!(refused, Err(AcquireError::Contended { .. }));
    first.abort();
    proxied.each_proxy(|proxy| proxy.pass());
    assert_eq!(queue.wait_until_served(1).await, [1]);
}

#[live]
async fn break_and_release_by_owner_wake_the_first_waiter() {
    let nodes = diskless(3);
    let operator = locks(&nodes);
    for breaks in [false, true] {
        let (mut queue, guard) = Waiters::behind_holder(&locks(&nodes), &nodes).await;
        queue.add_without_polling(2).await;
        let owner = guard.keep().owner();
        match breaks {
            true => drop(operator.admin().break_lock(NAME, "stuck").await.expect("a name")),
            false => drop(operator.release_owner(NAME, owner).await.expect("a name")),
        }
        assert_eq!(queue.wait_until_served(2).await, [0, 1]);
    }
}

/// Clients of earlier versions set the key and publish its release, but ignore the wait list.
#[live]
async fn a_client_without_the_list_excludes_and_wakes_waiters() {
    let nodes = diskless(3);
    let client = builder(nodes.urls()).backoff(ms(100), ms(100)).build().expect("a lock");
    warm_up(&client).await;
    let set = || nodes.iter().filter(|node| node.ask(&["SET", NAME, "older", "NX", "PX", "60000"])).count();
    assert_eq!(set(), 3);
    let waiting = tokio::spawn(async move { client.acquire_timeout(NAME, DEADLINE).await });
    eventually(SHORT_DEADLINE, || subscribers(&nodes) == 3).await;
    assert!(!waiting.is_finished());
    let channel = Keys::new("", NAME).channel;
    let script = "redis.call('DEL', KEYS[1]); return redis.call('PUBLISH', ARGV[1], ARGV[2])";
    let release = ["EVAL", script, "1", NAME, &channel, "0 0"];
    nodes.each(|node| node.ask::<u64>(&release));
    let guard = waiting.await.expect("no panic").expect("free now");
    assert!(set() < 2, "the older client is excluded");
    let mut listener =
        nodes.iter().find(|node| node.get(NAME) != Some("older".into())).expect("ours").connection();
    let mut listener = listener.as_pubsub();
    listener.subscribe(&channel).expect("a subscription");
    let token = guard.token().expect("fenced").get();
    guard.release().await;
    let payload: String = listener.get_message().expect("the usual message").get_payload().expect("text");
    assert!(payload.starts_with(&format!("{token} ")), "{payload}");
}

#[live]
async fn a_user_with_the_earlier_acl_waits_without_an_order() {
    let rules = "earlier on >secret ~* resetchannels &redfence:* +@all -@sortedset";
    let nodes = Cluster::with(3, &Options::new().append_only(false).user(rules));
    let with_old_acl = || builder(nodes.iter().map(|node| node.url_as("earlier", "secret")));
    let (mut queue, guard) = Waiters::behind_holder(&with_old_acl().build().expect("a lock"), &nodes).await;
    let waiter = with_old_acl().build().expect("a lock");
    let unordered = tokio::spawn(async move { waiter.acquire_timeout(NAME, DEADLINE).await.map(drop) });
    eventually(SHORT_DEADLINE, || subscribers(&nodes) == 3).await;
    assert_eq!(wait_list_entries(&nodes), 0);
    queue.add_client(builder(nodes.urls())).await;
    assert_eq!(guard.release().await.outcome, redfence::ReleaseOutcome::Released);
    assert_eq!(queue.wait_until_served(1).await, [0]);
    unordered.await.expect("no panic").expect("served as well");
}

#[live]
async fn inspection_names_the_live_waiters_in_order() {
    let proxied = ProxiedNodes::start(3);
    let operator = locks(&proxied.nodes);
    let (mut queue, _guard) = Waiters::behind_holder(&operator, &proxied.nodes).await;
    queue.add_client(builder(proxied.nodes.urls()).label("first agent")).await;
    queue.add_client(proxied.builder().label("dies")).await;
    queue.add_client(builder(proxied.nodes.urls())).await;
    let labels = async || {
        let waiters = Overview::of(&operator.inspect(NAME).await.expect("a name"), operator.quorum()).waiters;
        Vec::from_iter(waiters.into_iter().map(|waiter| waiter.label.text))
    };
    assert_eq!(labels().await, ["first agent", "dies", ""]);
    proxied.each_proxy(|proxy| proxy.cut());
    eventually_async(SHORT_DEADLINE, async || labels().await == ["first agent", ""]).await;
}
