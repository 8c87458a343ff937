//! A control for every fault that loses data: if restarts are trusted, the fault must repeat a token.
//!
//! Random faults rarely do, because the next acquisition repairs a counter that fell behind. Here two
//! clients reach two nodes each, and share only the one that loses data between their acquisitions.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::FirstStart;
use redfence::lock::error::AcquireError;
use redfence_proto::node::keys::NODE_RECORD;

use crate::nodes::replicate;
use crate::run::DEADLINE;
use crate::support::{Cluster, Live, Options, Proxy, RedisServer, Restart, live, wait_until};

const LONG_TTL: Duration = Duration::from_secs(300);
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Debug)]
enum DataLoss {
    Emptied,
    AllEmptied,
    Flushed,
    OldSnapshot,
    AllOldSnapshots,
    BehindKeptConnection,
    LastWrites,
    ReplicaPromoted,
    WasReplica,
}

#[live(table)]
fn controls() -> Vec<Live> {
    let losses = [
        ("nodes_restarted_empty", DataLoss::Emptied),
        ("all_nodes_without_persistence_killed", DataLoss::AllEmptied),
        ("a_node_flushed", DataLoss::Flushed),
        ("nodes_back_from_old_snapshots", DataLoss::OldSnapshot),
        ("all_nodes_back_from_old_snapshots", DataLoss::AllOldSnapshots),
        ("nodes_restarted_behind_kept_connections", DataLoss::BehindKeptConnection),
        ("last_writes_lost", DataLoss::LastWrites),
        ("replicas_promoted", DataLoss::ReplicaPromoted),
        ("masters_that_were_replicas", DataLoss::WasReplica),
    ];
    losses.map(|(name, loss)| Live::sync(&format!("control::{name}"), move || control(loss))).into()
}

fn control(loss: DataLoss) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(lose_data_between_acquisitions(loss, false));
    runtime.block_on(lose_data_between_acquisitions(loss, true));
}

fn client(urls: impl IntoIterator<Item = String>) -> DistributedLock {
    let builder = DistributedLock::builder().nodes(urls).ttl(LONG_TTL).node_timeout(NODE_TIMEOUT);
    builder.max_rejoin_wait(Duration::from_secs(2)).build().expect("a lock")
}

fn node_record(node: &RedisServer) -> BTreeMap<String, String> {
    node.ask(&["HGETALL", NODE_RECORD])
}

async fn lose_data_between_acquisitions(loss: DataLoss, safeguard: bool) {
    let options =
        Options::new().append_only(loss == DataLoss::LastWrites).config("repl-diskless-sync-delay", "0");
    let (nodes, replica) = (Cluster::with(3, &options), options.start());
    let (shared, replicated) = (&nodes[1], matches!(loss, DataLoss::ReplicaPromoted | DataLoss::WasReplica));
    if replicated {
        replicate(&replica, shared);
    }
    let started =
        client(nodes.urls()).admin().init(FirstStart { floor: 0, trust_restarts: !safeguard }).await;
    assert!(started.expect("Redis nodes").outcome.is_settled());
    let (left, mut right) = (Proxy::before_each(&nodes), Proxy::before_each(&nodes));
    if loss == DataLoss::BehindKeptConnection {
        right[1] = Proxy::keeper(shared);
    }
    let [first, second] = [&left, &right].map(|links| client(links.iter().map(Proxy::url)));
    if loss == DataLoss::BehindKeptConnection {
        second.acquire_timeout("warm", DEADLINE).await.expect("free").release().await;
        assert!(second.drain(DEADLINE).await);
    }
    let before = node_record(shared);
    if replicated {
        wait_until(DEADLINE, || node_record(&replica) == before);
        replica.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
    }
    let log_length = (loss == DataLoss::LastWrites).then(|| shared.append_only_length());
    nodes.iter().filter(|_| log_length.is_none()).for_each(RedisServer::keep_snapshot);
    left[2].cut();
    right[0].cut();

    let held = first.lock("lock").auto_extend(false).timeout(DEADLINE).await.expect("free");
    if !safeguard {
        // The holder would notice the restarts, and revoke a vote that is restored below with another node's seat.
        left.iter().for_each(Proxy::cut);
    }
    match loss {
        DataLoss::Emptied => shared.restart(Restart::Empty),
        DataLoss::AllEmptied => nodes.iter().for_each(|node| node.restart(Restart::Empty)),
        DataLoss::Flushed => shared.ask(&["FLUSHALL"]),
        DataLoss::OldSnapshot | DataLoss::BehindKeptConnection => shared.restart(Restart::Snapshot),
        DataLoss::AllOldSnapshots => nodes.iter().for_each(|node| node.restart(Restart::Snapshot)),
        DataLoss::LastWrites => {
            shared.kill();
            shared.cut_append_only(log_length.expect("measured above"));
            shared.restart(Restart::KeepData);
        }
        DataLoss::ReplicaPromoted => right[1].redirect(&replica),
        DataLoss::WasReplica => {
            replicate(shared, &replica);
            shared.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
        }
    }

    if !safeguard {
        // No setting lets a node without data vote, so give it the shared node's original record.
        for node in nodes.iter().filter(|node| !node.exists(NODE_RECORD)) {
            before.iter().for_each(|(field, value)| node.ask::<()>(&["HSET", NODE_RECORD, field, value]));
        }
        let rival = second.acquire_timeout("lock", DEADLINE).await.expect("the control must fail");
        assert!(held.is_held() && rival.token() <= held.token(), "{held:?}, {rival:?}");
        return;
    }
    let refused = second.try_acquire("lock").await;
    assert_matches!(refused, Err(AcquireError::NoQuorum { .. }));
    let token = held.token();
    right[0].pass();
    client(nodes.urls()).release_owner("lock", held.owner()).await.expect("a name");
    assert!(second.acquire_timeout("lock", DEADLINE).await.expect("the nodes recover").token() > token);
}
