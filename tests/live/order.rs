//! Clients that share nothing are served in order of arrival (`R17`).

use std::sync::{Arc, Mutex};

use redfence::lock::error::AcquireError;
use redfence::lock::{Mode, Overview};
use redfence::{DistributedLock, LockBuilder, LockGuard};
use redfence_proto::scripts::Keys;
use redfence_proto::waitlist::scripts::{LIST_PREFIX, TURN_PREFIX};
use tokio::task::JoinSet;

use crate::live::setup::{
    LONG, NAME, NEVER, Proxied, SOON, builder, diskless, listed, locks, ms, subscribers, warm,
};
use crate::live::support::{Cluster, Live, Options, RedisServer, eventually, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            o1_fifty_killed_waiters_cost_no_turn,
            o2_short_tries_leave_no_entry_and_displace_nobody,
            o3_waiters_keep_their_order_when_the_lists_expire,
            o4_the_first_waiter_follows_a_holder_that_expires,
            o5_five_hundred_waiters_are_served_in_order_at_a_flat_cost,
            o6_a_holder_that_asks_again_goes_to_the_back,
            o7_three_nodes_with_three_different_heads_serve_everyone,
            paused_waiters_lose_their_turn_and_keep_their_ticket,
            a_cancelled_waiter_passes_on_its_turn,
            break_and_release_by_owner_call_the_first_waiter,
            a_client_without_the_list_excludes_and_wakes_waiters,
            a_user_with_the_earlier_acl_waits_without_an_order,
            inspection_names_the_live_waiters_in_order
    ]
}

fn key(prefix: &str) -> String {
    format!("{prefix}{NAME}")
}

/// A holder, and waiters that record when they are served.
struct Queue<'a> {
    nodes: &'a Cluster,
    served: Arc<Mutex<Vec<usize>>>,
    tasks: JoinSet<()>,
    entered: usize,
}

impl<'a> Queue<'a> {
    async fn behind(holder: &DistributedLock, nodes: &'a Cluster) -> (Self, LockGuard) {
        warm(holder).await;
        let guard = crate::live::setup::hold_everywhere(holder, nodes, NAME).await;
        (Self { nodes, served: Arc::default(), tasks: JoinSet::new(), entered: 0 }, guard)
    }

    /// Adds a waiter, and returns when every node lists it.
    async fn add(&mut self, request: redfence::lock::LockRequest) -> tokio::task::AbortHandle {
        let (number, served, before) = (self.entered, Arc::clone(&self.served), listed(self.nodes));
        self.entered += 1;
        let waiter = self.tasks.spawn(async move {
            let guard = request.timeout(NEVER).acquire().await.expect("its turn");
            served.lock().expect("no panic").push(number);
            guard.release().await;
        });
        eventually(SOON, || listed(self.nodes) >= before + self.nodes.len() as u64).await;
        waiter
    }

    async fn add_client(&mut self, client: LockBuilder) -> tokio::task::AbortHandle {
        self.add(client.build().expect("a lock").lock(NAME)).await
    }

    async fn add_sleepers(&mut self, count: usize) {
        for _ in 0..count {
            self.add_client(builder(self.nodes.urls()).backoff(NEVER, NEVER)).await;
        }
    }

    async fn served(&self, count: usize) -> Vec<usize> {
        for next in 1..=count {
            eventually(SOON, || self.served.lock().expect("no panic").len() >= next).await;
        }
        self.served.lock().expect("no panic").clone()
    }
}

async fn o1_fifty_killed_waiters_cost_no_turn() {
    let site = Proxied::start(3);
    let (mut queue, guard) = Queue::behind(&locks(&site.nodes), &site.nodes).await;
    for _ in 0..50 {
        queue.add_client(site.builder()).await;
    }
    queue.add_sleepers(1).await;
    site.all(|proxy| proxy.cut());
    let listeners =
        |node: &RedisServer| node.ask::<Vec<String>>(&["PUBSUB", "CHANNELS", "*:redfence:*"]).len();
    eventually(SOON, || site.nodes.iter().all(|node| listeners(node) == 1)).await;
    guard.release().await;
    assert_eq!(queue.served(1).await, [50]);
}

async fn o2_short_tries_leave_no_entry_and_displace_nobody() {
    let nodes = diskless(3);
    let (mut queue, guard) = Queue::behind(&locks(&nodes), &nodes).await;
    queue.add_sleepers(2).await;
    let hasty = locks(&nodes);
    for round in 0..60 {
        assert!(matches!(hasty.try_acquire(NAME).await, Err(AcquireError::Contended { .. })));
        assert!(hasty.acquire_timeout(NAME, ms(1 + round % 6)).await.is_err());
    }
    assert!(hasty.drain(SOON).await);
    assert_eq!(listed(&nodes), 6);
    guard.release().await;
    assert_eq!(queue.served(2).await, [0, 1]);
    eventually(SOON, || {
        !nodes.exists_anywhere(&key(LIST_PREFIX)) && !nodes.exists_anywhere(&key(TURN_PREFIX))
    })
    .await;
}

async fn o3_waiters_keep_their_order_when_the_lists_expire() {
    let nodes = diskless(3);
    let (mut queue, guard) = Queue::behind(&locks(&nodes), &nodes).await;
    for _ in 0..4 {
        queue.add_client(builder(nodes.urls())).await;
    }
    for node in &nodes {
        assert!(node.pttl(&key(LIST_PREFIX)) > 0, "an abandoned list expires");
        node.ask::<u64>(&["DEL", &key(LIST_PREFIX)]);
    }
    eventually(SOON, || listed(&nodes) == 12).await;
    guard.release().await;
    assert_eq!(queue.served(4).await, [0, 1, 2, 3]);
}

async fn o4_the_first_waiter_follows_a_holder_that_expires() {
    let nodes = diskless(3);
    let (mut queue, guard) = Queue::behind(&locks(&nodes), &nodes).await;
    guard.keep();
    for _ in 0..3 {
        queue.add_client(builder(nodes.urls())).await;
    }
    nodes.each(|node| node.ask::<u64>(&["PEXPIRE", NAME, "1"]));
    assert_eq!(queue.served(3).await, [0, 1, 2]);
}

async fn o5_five_hundred_waiters_are_served_in_order_at_a_flat_cost() {
    let nodes = diskless(3);
    let (mut queue, guard) =
        Queue::behind(&builder(nodes.urls()).ttl(LONG * 5).build().expect("a lock"), &nodes).await;
    let clients: Vec<_> = (0..50).map(|_| locks(&nodes)).collect();
    for client in clients.iter().cycle().take(500) {
        // Such a request has an entry of its own.
        queue.add(client.lock(NAME).max_attempts(1_000).backoff(NEVER, NEVER)).await;
    }
    let scripts = || nodes.iter().map(|node| node.calls("evalsha")).sum::<u64>();
    let before = scripts();
    guard.release().await;
    assert_eq!(queue.served(500).await, Vec::from_iter(0..500));
    assert!(scripts() - before <= 500 * 3 * 3, "{} scripts after entering", scripts() - before);
}

async fn o6_a_holder_that_asks_again_goes_to_the_back() {
    for mode in [Mode::Fenced, Mode::Classic] {
        let nodes = diskless(3);
        let client = || builder(nodes.urls()).mode(mode).backoff(NEVER, NEVER);
        let again = client().build().expect("a lock");
        let (mut queue, guard) = Queue::behind(&client().build().expect("a lock"), &nodes).await;
        let served = Arc::clone(&queue.served);
        queue.tasks.spawn(async move {
            for _ in 0..2 {
                let guard = again.acquire(NAME).await.expect("its turn");
                served.lock().expect("no panic").push(9);
                guard.release().await;
            }
        });
        eventually(SOON, || listed(&nodes) == 3).await;
        for _ in 0..3 {
            queue.add_client(client()).await;
        }
        guard.release().await;
        assert_eq!(queue.served(5).await, [9, 0, 1, 2, 9], "{mode:?}");
    }
}

async fn o7_three_nodes_with_three_different_heads_serve_everyone() {
    let nodes = diskless(3);
    let (mut queue, guard) = Queue::behind(&locks(&nodes), &nodes).await;
    queue.add_sleepers(3).await;
    let members: Vec<String> = nodes[0].ask(&["ZRANGE", &key(LIST_PREFIX), "0", "-1"]);
    for (node, head) in nodes.iter().zip(&members) {
        node.ask::<u64>(&["ZADD", &key(LIST_PREFIX), "0", head]);
    }
    guard.release().await;
    assert_eq!(queue.served(3).await.len(), 3);
}

async fn paused_waiters_lose_their_turn_and_keep_their_ticket() {
    let site = Proxied::start(3);
    let (mut queue, guard) = Queue::behind(&locks(&site.nodes), &site.nodes).await;
    for _ in 0..2 {
        queue.add_client(site.builder().node_timeout(LONG).backoff(NEVER, NEVER)).await;
    }
    let awake = locks(&site.nodes);
    let third = tokio::spawn(async move { awake.acquire_timeout(NAME, LONG).await });
    eventually(SOON, || listed(&site.nodes) == 9).await;
    queue.add_sleepers(1).await;
    site.all(|proxy| proxy.hold_replies());
    guard.release().await;
    let guard = third.await.expect("no panic").expect("two turns have expired");
    site.all(|proxy| proxy.pass());
    // A node whose turn ended last may have refused the third. The lock is free there, so a waiter has the turn.
    let holding = || site.nodes.iter().filter(|node| node.ask(&["EXISTS", NAME]));
    let lists_all = |node: &RedisServer| node.ask::<u64>(&["ZCARD", &key(LIST_PREFIX)]) == 3;
    eventually(SOON, || holding().count() >= 2 && holding().all(lists_all)).await;
    guard.release().await;
    assert_eq!(queue.served(3).await, [0, 1, 2]);
}

async fn a_cancelled_waiter_passes_on_its_turn() {
    let site = Proxied::start(3);
    let (mut queue, guard) = Queue::behind(&locks(&site.nodes), &site.nodes).await;
    let first = queue.add_client(site.builder().backoff(NEVER, NEVER)).await;
    queue.add_sleepers(1).await;
    site.all(|proxy| proxy.hold_replies());
    guard.release().await;
    // Only leaving can end this turn in time.
    eventually(SOON, || site.nodes.iter().all(|node| node.ask(&["PEXPIRE", &key(TURN_PREFIX), "600000"])))
        .await;
    let refused = locks(&site.nodes).try_acquire(NAME).await;
    assert!(matches!(refused, Err(AcquireError::Contended { .. })), "{refused:?}");
    first.abort();
    site.all(|proxy| proxy.pass());
    assert_eq!(queue.served(1).await, [1]);
}

async fn break_and_release_by_owner_call_the_first_waiter() {
    let nodes = diskless(3);
    let operator = locks(&nodes);
    for breaks in [false, true] {
        let (mut queue, guard) = Queue::behind(&locks(&nodes), &nodes).await;
        queue.add_sleepers(2).await;
        let owner = guard.keep().owner();
        match breaks {
            true => drop(operator.break_lock(NAME, "stuck").await.expect("a name")),
            false => drop(operator.release_owner(NAME, owner).await.expect("a name")),
        }
        assert_eq!(queue.served(2).await, [0, 1]);
    }
}

/// Earlier releases set the key and publish its release, and know nothing of the list.
async fn a_client_without_the_list_excludes_and_wakes_waiters() {
    let nodes = diskless(3);
    let ours = builder(nodes.urls()).backoff(ms(100), ms(100)).build().expect("a lock");
    warm(&ours).await;
    let set = || nodes.iter().filter(|node| node.ask(&["SET", NAME, "older", "NX", "PX", "60000"])).count();
    assert_eq!(set(), 3);
    let waiting = tokio::spawn(async move { ours.acquire_timeout(NAME, LONG).await });
    eventually(SOON, || subscribers(&nodes) == 3).await;
    assert!(!waiting.is_finished());
    let channel = Keys::new("", NAME).channel;
    #[allow(deprecated, reason = "it plays an older client")]
    let script = redfence_proto::scripts::Script::Release.text();
    let release = ["EVAL", script, "1", NAME, "older", &channel, "0 0"];
    nodes.each(|node| node.ask::<u64>(&release));
    let guard = waiting.await.expect("no panic").expect("free now");
    assert!(set() < 2, "the older client is excluded");
    let mut listener =
        nodes.iter().find(|node| node.get(NAME) != Some("older".into())).expect("ours").connection();
    let mut listener = listener.as_pubsub();
    listener.subscribe(&channel).expect("a subscription");
    let token = guard.token().expect("fenced").get();
    guard.release().await;
    let told: String = listener.get_message().expect("the usual message").get_payload().expect("text");
    assert!(told.starts_with(&format!("{token} ")), "{told}");
}

async fn a_user_with_the_earlier_acl_waits_without_an_order() {
    let rules = "earlier on >secret ~* resetchannels &redfence:* +@all -@sortedset";
    let nodes = Cluster::with(3, &Options::new().append_only(false).user(rules));
    let earlier = || builder(nodes.iter().map(|node| node.url_as("earlier", "secret")));
    let (mut queue, guard) = Queue::behind(&earlier().build().expect("a lock"), &nodes).await;
    let waiter = earlier().build().expect("a lock");
    let unordered = tokio::spawn(async move { waiter.acquire_timeout(NAME, LONG).await.map(drop) });
    eventually(SOON, || subscribers(&nodes) == 3).await;
    assert_eq!(listed(&nodes), 0);
    queue.add_client(builder(nodes.urls())).await;
    assert_eq!(guard.release().await.outcome, redfence::ReleaseOutcome::Released);
    assert_eq!(queue.served(1).await, [0]);
    unordered.await.expect("no panic").expect("served as well");
}

async fn inspection_names_the_live_waiters_in_order() {
    let site = Proxied::start(3);
    let operator = locks(&site.nodes);
    let (mut queue, _guard) = Queue::behind(&operator, &site.nodes).await;
    queue.add_client(builder(site.nodes.urls()).label("first agent")).await;
    queue.add_client(site.builder().label("dies")).await;
    queue.add_client(builder(site.nodes.urls())).await;
    let labels = async || {
        let waiters = Overview::of(&operator.inspect(NAME).await.expect("a name"), operator.quorum()).waiters;
        Vec::from_iter(waiters.into_iter().map(|waiter| waiter.label.text))
    };
    assert_eq!(labels().await, ["first agent", "dies", ""]);
    site.all(|proxy| proxy.cut());
    let gone = async {
        while labels().await != ["first agent", ""] {
            tokio::time::sleep(ms(10)).await;
        }
    };
    tokio::time::timeout(SOON, gone).await.expect("a dead waiter is not shown");
}
