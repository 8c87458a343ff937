//! When a client repeats the handshake that detects a new incarnation of a server (`R10`).

use core::time::Duration;

use crate::Timestamp;

/// How long a handshake stays valid. A server that became a replica and then a primary again has other data,
/// but keeps its process and its connections. Only a handshake detects that.
const HANDSHAKE_INTERVAL: Duration = Duration::from_secs(5);

/// Whether a request needs a handshake.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Due {
    /// No handshake is needed.
    No,
    /// Perform a handshake, and wait for its result.
    First,
    /// Queue a handshake before the request, on the same connection, without waiting for it.
    InPassing,
}

/// One client's handshakes with one node. Connections are numbered from 1.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Handshakes {
    connection: u64,
    /// Whether a handshake has succeeded and still applies. If not, the next request waits for one.
    is_complete: bool,
    last_at: Timestamp,
    /// The node's scripts could not see its incarnation.
    hides_incarnation: bool,
}

impl Handshakes {
    /// The connection of the latest request.
    pub const fn connection(&self) -> u64 {
        self.connection
    }

    /// Whether the latest handshake is old, or was made on another connection.
    pub fn is_stale(&self, connection: u64, now: Timestamp) -> bool {
        self.connection != connection || now.since(self.last_at) >= HANDSHAKE_INTERVAL
    }

    /// Whether [`request`](Self::request) would return [`Due::No`].
    pub fn is_current(&self, connection: u64, now: Timestamp) -> bool {
        self.is_complete && !self.is_stale(connection, now)
    }

    /// A request is about to be sent. `unusable`: the latest handshake showed that the node cannot be used.
    pub fn request(&mut self, connection: u64, now: Timestamp, unusable: bool) -> Due {
        let is_stale = self.is_stale(connection, now);
        let is_new = self.connection != connection;
        self.connection = connection;
        // If scripts cannot see the incarnation, make all requests on a new connection wait for the
        // handshake. It then takes more than one script call, so they cannot just be queued behind it.
        if is_new && self.hides_incarnation {
            self.is_complete = false;
        }
        // An unusable node may have been repaired meanwhile, so its request waits for the new result.
        let may_be_repaired = is_stale && unusable;
        if is_new || !self.is_complete || may_be_repaired {
            Due::First
        } else if is_stale {
            // Restart the interval before the result arrives, so that only this request queues a handshake.
            self.last_at = now;
            Due::InPassing
        } else {
            Due::No
        }
    }

    /// A handshake has succeeded. `hides_incarnation`: the node's scripts could not see its incarnation.
    pub const fn complete(&mut self, now: Timestamp, hides_incarnation: bool) {
        self.last_at = now;
        self.hides_incarnation = hides_incarnation;
        self.is_complete = true;
    }

    /// The node may have other data when it serves again, so the next request waits for a handshake.
    pub const fn invalidate(&mut self) {
        self.is_complete = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::ORIGIN;

    fn after_handshake(hides_incarnation: bool) -> Handshakes {
        let mut handshakes = Handshakes::default();
        assert_eq!(handshakes.request(1, START, false), Due::First);
        handshakes.complete(START, hides_incarnation);
        handshakes
    }

    #[test]
    fn requests_queue_behind_the_handshake_of_a_new_connection_only_if_scripts_see_the_incarnation() {
        for (hides_incarnation, second) in [(false, Due::No), (true, Due::First)] {
            let mut handshakes = after_handshake(hides_incarnation);
            assert!(handshakes.is_current(1, START) && !handshakes.is_current(2, START));
            assert_eq!([(); 2].map(|()| handshakes.request(2, START, false)), [Due::First, second]);
        }
    }

    #[test]
    fn an_old_handshake_is_repeated_once_and_awaited_only_after_a_fault() {
        let (mut handshakes, later) = (after_handshake(false), START + HANDSHAKE_INTERVAL);
        assert_eq!(handshakes.request(1, later, true), Due::First);
        assert_eq!([(); 2].map(|()| handshakes.request(1, later, false)), [Due::InPassing, Due::No]);
        handshakes.invalidate();
        assert_eq!(handshakes.request(1, later, false), Due::First);
    }
}
