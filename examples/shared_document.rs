//! Three agents append lines to one document. Each works for a while between reading and writing,
//! as if it called a language model. No line is lost: under the lock the agents wait for each
//! other, and with optimistic updates an agent that was overtaken works again.
//!
//! `cargo run --example shared_document` needs no server: the Redis nodes run inside this process.

use std::error::Error;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::memory::{InProcessStore, SharedMemory, Strategy, UpdateError};
use redfence::node::EmbeddedCluster;
use tokio::task::JoinSet;

const AGENTS: usize = 3;
const LINES: usize = 5;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = EmbeddedCluster::start(3).await?;
    let locks = DistributedLock::builder().nodes(cluster.urls()).build()?;
    for strategy in [Strategy::Locked, Strategy::Optimistic, Strategy::Adaptive] {
        let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks.clone());
        let mut agents = JoinSet::new();
        for agent in 0..AGENTS {
            agents.spawn(write_lines(memory.clone(), strategy, agent));
        }
        let mut retries = 0;
        for result in agents.join_all().await {
            retries += result?;
        }
        let document = memory.get("notes/plan").await?.unwrap_or_default();
        let lines = String::from_utf8(document)?.lines().count();
        println!("{strategy:?}: {lines} of {} lines written, {retries} retries", AGENTS * LINES);
        assert_eq!(lines, AGENTS * LINES);
    }
    Ok(())
}

/// Appends lines. Returns how often the work had to be repeated.
async fn write_lines(memory: SharedMemory, strategy: Strategy, agent: usize) -> Result<u32, UpdateError> {
    let mut retries = 0;
    for line in 0..LINES {
        let add = |value: Option<Vec<u8>>| async move {
            let mut text = value.unwrap_or_default();
            // Call the model here. Its answer depends on `text`, so the update only counts if the
            // document has not changed in the meantime.
            tokio::time::sleep(Duration::from_millis(20)).await;
            text.extend(format!("agent {agent} says {line}\n").bytes());
            Ok(text)
        };
        let updated = memory.update("notes/plan", strategy, add).await?;
        retries += updated.conflicts + updated.fenced;
    }
    Ok(retries)
}

#[test]
fn no_line_is_lost() -> Result<(), Box<dyn Error>> {
    main()
}
