//! How far the wall clocks of nodes are off. Keys end by them: a clock that is set ends locks early, or
//! late.

use std::sync::Arc;

use super::node::Node;
use crate::backend::redlock::transport::Connection;
use crate::metrics;

impl Node {
    /// Asks the node for its time, if somebody wants to see that. Nobody waits for it.
    pub(super) fn measure_skew(self: &Arc<Self>, connection: &Connection) {
        if !metrics::wants_clocks() || self.greetings().hides_time {
            return;
        }
        let (node, connection) = (Arc::clone(self), connection.clone());
        tokio::spawn(async move {
            let before = node.common.clock.unix_micros();
            match connection.query::<(u64, u64)>("TIME").await {
                Ok((seconds, micros)) => {
                    // The node read its clock somewhere between: half-way is the best guess.
                    let ours = (before as f64 + node.common.clock.unix_micros() as f64) / 2.0;
                    metrics::skewed(node.id, ((seconds * 1_000_000 + micros) as f64 - ours) / 1e6);
                }
                Err(error) if error.is_connection_dropped() || error.is_io_error() => {}
                Err(_) => node.greetings().hides_time = true,
            }
        });
    }
}
