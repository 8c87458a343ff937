//! Measures the skew of the nodes' wall clocks. Keys expire by those clocks, so a jump ends locks early or
//! late.

use std::sync::Arc;

use super::node::Node;
use crate::backend::redlock::transport::Connection;
use crate::metrics;

impl Node {
    /// Reads the node's time in the background, if metrics are exported.
    pub(super) fn measure_skew(self: &Arc<Self>, connection: &Connection) {
        if !metrics::measures_skew() || self.handshake_state().hides_time {
            return;
        }
        let node = Arc::clone(self);
        let connection = connection.clone();
        tokio::spawn(async move {
            let before = node.context.clock.unix_micros();
            match connection.query::<(u64, u64)>("TIME").await {
                Ok((seconds, micros)) => {
                    // The node read its clock during the round trip, so compare it with the midpoint.
                    let ours = (before as f64 + node.context.clock.unix_micros() as f64) / 2.0;
                    metrics::skewed(node.id, ((seconds * 1_000_000 + micros) as f64 - ours) / 1e6);
                }
                Err(error) if error.is_connection_dropped() || error.is_io_error() => {}
                Err(_) => node.handshake_state().hides_time = true,
            }
        });
    }
}
