//! Nodes with a release's records grant locks, with tokens above those that the release issued.

use std::assert_matches;
use std::time::Duration;

use redfence::{AcquireError, DistributedLock};
use redfence_testing::{RedisServer, SHORT_DEADLINE, eventually, live, require_own_clock};

use crate::upgrade::{Fixture, Result};

const LOGS: [&str; 3] = ["node-1.aof", "node-2.aof", "node-3.aof"];

/// The records were written by other server processes, so every node appears to have restarted.
#[live(on = Fixture::all())]
async fn restarted_nodes(fixture: Fixture) -> Result {
    tokens_continue(fixture, &LOGS.map(|log| fixture.redis(log))).await
}

/// Only the clients are upgraded.
#[live(on = Fixture::all())]
async fn running_nodes(fixture: Fixture) -> Result {
    let nodes = LOGS.map(|log| fixture.redis(log));
    hide_restart(&nodes);
    tokens_continue(fixture, &nodes).await
}

/// The last node missed a rejoin. Without the lineage, the nodes would need a new epoch.
#[live(on = Fixture::since_0_5_0(), needs = require_own_clock)]
async fn a_voter_catches_up_by_the_lineage(fixture: Fixture) -> Result {
    let (nodes, locks) = rejoined_nodes(fixture)?;
    let epoch = field(&nodes[0], "vote");
    let lineage = format!("{epoch} {}", field(&nodes[4], "vote"));
    assert_eq!(field(&nodes[0], "lineage"), lineage);

    locks.admin().join(drop).await?;
    for node in &nodes {
        assert_eq!(field(node, "vote"), epoch);
        assert_eq!(field(node, "lineage"), lineage);
    }
    Ok(())
}

/// The first node rejoined while the others had two owners of one lock.
#[live(on = Fixture::since_0_5_0(), needs = require_own_clock)]
async fn a_conflict_value_ends_with_its_last_owner(fixture: Fixture) -> Result {
    let (nodes, locks) = rejoined_nodes(fixture)?;
    let owners: [String; 2] = serde_json::from_slice(&std::fs::read(fixture.path("owners.json"))?)?;
    for owner in owners {
        assert!(nodes[0].ask::<bool>(&["EXISTS", "contested"]), "freed before {owner} released it");
        locks.release_owner("contested", owner.parse()?).await?;
    }
    eventually(SHORT_DEADLINE, || !nodes[0].ask::<bool>(&["EXISTS", "contested"])).await;
    assert!(locks.try_acquire("contested").await?.token().is_some());
    Ok(())
}

fn rejoined_nodes(fixture: Fixture) -> Result<(Vec<RedisServer>, DistributedLock)> {
    let nodes: Vec<_> =
        (1..=5).map(|n| fixture.redis_after_recording(&format!("rejoined-{n}.aof"))).collect();
    hide_restart(&nodes);
    let builder = DistributedLock::builder().nodes(nodes.iter().map(RedisServer::url));
    let locks = builder.ttl(Duration::from_secs(60)).node_timeout(Duration::from_secs(20)).build()?;
    Ok((nodes, locks))
}

fn field(node: &RedisServer, name: &str) -> String {
    node.ask(&["HGET", "redfence:node", name])
}

/// Gives each record that identifies its server process the identity of the process that now holds it.
fn hide_restart(nodes: &[RedisServer]) {
    // The field is `life` in version 2 of the node record, and `incarnation` in version 3.
    for field in ["life", "incarnation"] {
        for node in nodes.iter().filter(|node| node.ask(&["HEXISTS", "redfence:node", field])) {
            let info: redis::InfoDict = node.ask(&["INFO"]);
            let ids = ["run_id", "master_replid"].map(|id| info.get::<String>(id).expect(id));
            node.ask::<()>(&["HSET", "redfence:node", field, &ids.join(".")]);
        }
    }
}

async fn tokens_continue(fixture: Fixture, nodes: &[RedisServer]) -> Result {
    // A version 1 record stores no TTL, so the quarantine lasts for the first client's TTL.
    let client = |ttl| {
        let builder = DistributedLock::builder().nodes(nodes.iter().map(RedisServer::url));
        builder.ttl(Duration::from_secs(ttl)).node_timeout(Duration::from_secs(ttl / 3)).build()
    };
    let first = client(3)?.acquire("value").await?;
    let token = first.token();
    assert!(token > Some(fixture.token()), "{token:?} follows {:?}", fixture.token());
    first.release().await;

    for node in nodes {
        let version = || node.ask::<Option<u64>>(&["HGET", "redfence:node", "version"]);
        eventually(SHORT_DEADLINE, || version() == Some(3)).await;
    }

    let second = client(60)?.acquire("value").await?;
    assert!(second.token() > token);
    let rival = client(60)?.try_acquire("value").await;
    assert_matches!(rival, Err(AcquireError::Contended { .. }));
    Ok(())
}
