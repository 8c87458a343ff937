//! How far the wall clocks of nodes are off. Keys end by them: a clock that is set ends locks early, or
//! late.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::backend::redlock::transport::Connection;
use crate::lease::clock::Clock;
use crate::metrics;
use crate::proto::NodeId;

/// What is known of one node's clock.
#[derive(Debug, Default)]
pub(crate) struct Skew {
    /// The node does not tell the time, or not to this user. It is not asked again: Redis notes every
    /// command that it denies.
    untold: Arc<AtomicBool>,
}

impl Skew {
    /// Asks the node for its time, if somebody wants to see that. Nobody waits for it.
    pub(crate) fn measure(&self, node: NodeId, connection: &Connection, clock: &Arc<dyn Clock>) {
        if !metrics::wants_clocks() || self.untold.load(Ordering::Relaxed) {
            return;
        }
        let (mut connection, clock, untold) =
            (connection.clone(), Arc::clone(clock), Arc::clone(&self.untold));
        tokio::spawn(async move {
            let before = clock.unix_micros();
            let time: Result<(u64, u64), _> = redis::cmd("TIME").query_async(&mut connection).await;
            let after = clock.unix_micros();
            match time {
                Ok((seconds, micros)) => {
                    // The node read its clock somewhere between: half-way is the best guess.
                    let ours = (before as f64 + after as f64) / 2.0;
                    metrics::skewed(node, ((seconds * 1_000_000 + micros) as f64 - ours) / 1e6);
                }
                Err(error) if error.is_connection_dropped() || error.is_io_error() => {}
                Err(_) => untold.store(true, Ordering::Relaxed),
            }
        });
    }
}
