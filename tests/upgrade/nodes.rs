//! Nodes with a release's records grant locks, with tokens above those that the release issued.

use std::time::Duration;

use redfence::{AcquireError, DistributedLock};
use redfence_testing::{RedisServer, SHORT_DEADLINE, eventually, live};

use crate::upgrade::{Fixture, Result};

const LOGS: [&str; 3] = ["node-1.aof", "node-2.aof", "node-3.aof"];

/// The records were written by other server processes, so every node appears to have restarted.
#[live(on = Fixture::all())]
async fn restarted_nodes(fixture: Fixture) -> Result {
    tokens_continue(fixture, &LOGS.map(|log| fixture.redis(log))).await
}

/// Only the clients are upgraded. A record that identifies its server process is given the
/// identity of the process that now holds it.
#[live(on = Fixture::all())]
async fn running_nodes(fixture: Fixture) -> Result {
    let nodes = LOGS.map(|log| fixture.redis(log));
    // The field is `life` in version 2 of the node record, and `incarnation` in version 3.
    for field in ["life", "incarnation"] {
        for node in nodes.iter().filter(|node| node.ask(&["HEXISTS", "redfence:node", field])) {
            let info: redis::InfoDict = node.ask(&["INFO"]);
            let ids = ["run_id", "master_replid"].map(|id| info.get::<String>(id).expect(id));
            node.ask::<()>(&["HSET", "redfence:node", field, &ids.join(".")]);
        }
    }
    tokens_continue(fixture, &nodes).await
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
    assert!(matches!(rival, Err(AcquireError::Contended { .. })), "{rival:?}");
    Ok(())
}
