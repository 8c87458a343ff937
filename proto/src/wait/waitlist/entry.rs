//! The order of one waiter's requests to one node, and when its removal is repeated (`R17`).
//!
//! An entry that outlives its waiter reserves a free lock for a whole turn. One request is therefore in flight at a
//! time, and none enters the list after the removal. A request without a reply can still arrive later, on its old
//! connection, so the removal is then repeated for a list's life even if it succeeds.

use core::time::Duration;

use super::Config;
use crate::Timestamp;
use crate::mutant::{Mutants, mutated};

/// The pause after a removal that has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after one that has succeeded. A late entry stays for about this long.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A request about a waiter's entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EntryRequest {
    /// Enter the list with this ticket. `None` asks for a new one.
    Enter(Option<u64>),
    /// Remove the entry.
    Leave,
}

/// How an [`EntryRequest`] has ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EntryReply {
    /// The node has executed it.
    Executed,
    /// The node does not let this client use lists.
    Denied,
    /// It was not sent, or the node has returned an error.
    Failed,
    /// It was sent, and may be executed at any later time.
    Unknown,
}

/// One waiter's entry at one node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct EntryRequests {
    list_life: Duration,
    mutants: Mutants,
    /// The request to enter the list that has not been sent yet.
    queued: Option<EntryRequest>,
    in_flight: Option<EntryRequest>,
    has_entered: bool,
    /// The node has listed the entry, or may have.
    may_be_listed: bool,
    /// Until when a request without a reply is expected to arrive.
    in_doubt_until: Timestamp,
    removal: Option<Removal>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Removal {
    /// When to send it; `None` once it is not needed again.
    due: Option<Timestamp>,
    /// When the list expires unless another waiter polls it.
    list_expiry: Timestamp,
}

impl EntryRequests {
    /// An entry that no node has yet.
    pub fn new(config: &Config, mutants: Mutants) -> Self {
        Self {
            list_life: config.list_life(),
            mutants,
            queued: None,
            in_flight: None,
            has_entered: false,
            may_be_listed: false,
            in_doubt_until: Timestamp::ORIGIN,
            removal: None,
        }
    }

    /// The waiter [enters or polls](super::Output::Enter) this node's list.
    pub const fn enter(&mut self, ticket: Option<u64>) {
        self.queued = Some(EntryRequest::Enter(ticket));
        self.removal = None;
    }

    /// The waiter leaves this node's list. A request to enter it that has not been sent is dropped.
    pub fn leave(&mut self, now: Timestamp) {
        self.queued = None;
        if self.has_entered && self.removal.is_none() {
            self.removal = Some(Removal { due: Some(now), list_expiry: now + self.list_life });
        }
    }

    /// The wait is over. A node that has granted the lock has removed the entry, but a late request can restore it.
    pub fn end(&mut self, now: Timestamp) {
        if self.queued.is_some() || self.in_flight.is_some() || now < self.in_doubt_until {
            self.leave(now);
        }
    }

    /// The request to send now, if any. Pass its end to [`complete`](Self::complete).
    pub fn poll_request(&mut self, now: Timestamp) -> Option<EntryRequest> {
        if self.in_flight.is_some() {
            return None;
        }
        if let Some(request) = self.queued.take() {
            self.has_entered = true;
            self.in_flight = Some(request);
        } else if self.poll_timeout().is_some_and(|due| due <= now) {
            self.in_flight = Some(EntryRequest::Leave);
        }
        self.in_flight
    }

    /// The request in flight has ended.
    pub fn complete(&mut self, now: Timestamp, reply: EntryReply) {
        let request = self.in_flight.take();
        debug_assert!(request.is_some(), "a reply without a request: {self:?}");
        if request == Some(EntryRequest::Leave) {
            return self.schedule_repetition(now, reply);
        }
        self.may_be_listed |= matches!(reply, EntryReply::Executed | EntryReply::Unknown);
        if reply == EntryReply::Unknown && !mutated!(self.mutants, LateEntryStays) {
            self.in_doubt_until = now + self.list_life;
        }
    }

    /// When [`poll_request`](Self::poll_request) has its next removal. Without one, an ended wait needs nothing more.
    pub fn poll_timeout(&self) -> Option<Timestamp> {
        if self.in_flight.is_some() {
            return None;
        }
        self.removal?.due
    }

    fn schedule_repetition(&mut self, now: Timestamp, reply: EntryReply) {
        let Some(removal) = &mut self.removal else { return };
        let has_failed = matches!(reply, EntryReply::Failed | EntryReply::Unknown);
        removal.due = if has_failed && self.may_be_listed && now < removal.list_expiry {
            Some(now + RETRY_INTERVAL)
        } else if now < self.in_doubt_until {
            // A request without a reply can still arrive, and list the entry again (R17).
            Some(now + REPEAT_INTERVAL)
        } else {
            None
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Quorum;
    use crate::wait::retry::Backoff;

    const START: Timestamp = Timestamp::ORIGIN;
    const CONFIG: Config = Config {
        quorum: Quorum::of(3),
        backoff: Backoff { initial: REPEAT_INTERVAL, max: REPEAT_INTERVAL },
        node_timeout: REPEAT_INTERVAL,
    };

    fn entered(reply: EntryReply) -> EntryRequests {
        let mut entry = EntryRequests::new(&CONFIG, Mutants::NONE);
        entry.enter(None);
        assert_eq!(entry.poll_request(START), Some(EntryRequest::Enter(None)));
        entry.complete(START, reply);
        entry
    }

    /// The times, in milliseconds, of all removals if each gets this reply at once.
    fn removals(mut entry: EntryRequests, reply: EntryReply) -> Vec<u128> {
        let mut times = Vec::new();
        while let Some(due) = entry.poll_timeout() {
            assert_eq!(entry.poll_request(due), Some(EntryRequest::Leave));
            entry.complete(due, reply);
            times.push(due.since(START).as_millis());
        }
        times
    }

    #[test]
    fn a_removal_is_repeated_only_while_the_entry_may_exist_or_arrive() {
        use EntryReply::{Denied, Executed, Failed, Unknown};
        let every = |step| (0..=CONFIG.list_life().as_millis()).step_by(step).collect::<Vec<_>>();
        for (to_enter, to_leave, expected) in [
            (Executed, Executed, vec![0]),
            (Executed, Denied, vec![0]),
            (Failed, Failed, vec![0]),
            (Executed, Failed, every(250)),
            (Unknown, Unknown, every(250)),
            (Unknown, Executed, every(1_000)),
        ] {
            let mut entry = entered(to_enter);
            entry.leave(START);
            assert_eq!(removals(entry, to_leave), expected, "{to_enter:?}, {to_leave:?}");
        }
    }

    #[test]
    fn a_winner_leaves_a_granting_node_only_after_a_request_without_a_reply() {
        for (reply, count) in [(EntryReply::Executed, 0), (EntryReply::Unknown, 16)] {
            let mut entry = entered(reply);
            entry.end(START);
            assert_eq!(removals(entry, EntryReply::Executed).len(), count);
        }
    }

    #[test]
    fn the_removal_follows_the_request_in_flight_and_replaces_an_unsent_one() {
        let mut entry = EntryRequests::new(&CONFIG, Mutants::NONE);
        entry.enter(None);
        entry.poll_request(START);
        entry.enter(Some(7));
        entry.leave(START);
        assert_eq!((entry.poll_request(START), entry.poll_timeout()), (None, None));
        entry.complete(START, EntryReply::Executed);
        assert_eq!(removals(entry, EntryReply::Executed), [0]);
    }

    #[test]
    fn a_node_that_was_never_asked_gets_no_removal() {
        let mut entry = EntryRequests::new(&CONFIG, Mutants::NONE);
        entry.enter(None);
        entry.leave(START);
        assert_eq!(entry.poll_request(START), None);
    }
}
