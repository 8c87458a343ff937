//! One waiter: when it enters the lists, polls them, and attempts.
//!
//! Waiting for a notice alone could hang, because notices are lost and nodes forget their lists. Frequent
//! polls by all waiters would overload the nodes. A waiter therefore attempts once a quorum has given it the
//! turn, and polls at intervals that grow with its position.

use core::time::Duration;

use super::{Notice, Obstacle, Standing};
use crate::values::tally::MAX_NODES;
use crate::wait::retry::Backoff;
use crate::{NodeId, NodeSet, Quorum, Timestamp};

/// The longest interval between polls, unless the maximum backoff is longer.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The extra delay for each position in the list, so that waiters do not all poll when the lock expires.
const POLL_STAGGER: Duration = Duration::from_millis(10);

/// A list may be stalled if a waiter advances by at most this many positions between two polls. Even if no
/// waiter uses its turn, the list advances twice: at the release, and at the poll.
const MAX_STALLED_ADVANCE: u32 = 2;

/// The settings of a [`Waiter`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The size of the cluster.
    pub quorum: Quorum,
    /// Pauses after failed attempts. Its maximum is the polling interval of the first waiter.
    pub backoff: Backoff,
    /// How long to wait for a quorum of replies.
    pub node_timeout: Duration,
}

impl Config {
    /// How long a node reserves a free lock for this waiter.
    pub fn turn_timeout(&self) -> Duration {
        self.node_timeout.clamp(Duration::from_millis(50), Duration::from_secs(2))
    }

    /// How long a list outlives this waiter's last poll.
    pub fn list_life(&self) -> Duration {
        MAX_POLL_INTERVAL.max(self.backoff.max).saturating_mul(3)
    }
}

/// A node's reply to [`Output::Enter`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Reply {
    /// The waiter is listed.
    Listed(Standing),
    /// The node does not let this client use lists or channels.
    Denied,
    /// An error, or no reply.
    Failed,
}

/// An input from the host to a [`Waiter`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// A node's reply to [`Output::Enter`]. Pass exactly one for each node.
    Reply(NodeId, Reply),
    /// A node has published a notice.
    Notice(NodeId, Notice),
    /// A quorum has published a release. This covers releases by clients without wait lists, which
    /// start no turn.
    Released,
    /// The connection to a node was lost, and with it perhaps a notice or the entry.
    Disconnected,
    /// The time from [`Waiter::poll_timeout`] has come.
    Wake,
    /// The attempt failed.
    Failed {
        /// Whether the cause was contention, and not a fault.
        contended: bool,
    },
    /// A lease of this process on the lock has ended.
    Vacated,
}

/// What a [`Waiter`] asks of its host.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Output {
    /// Enter the list at these nodes. Repeating it is how a waiter polls.
    Enter {
        /// The nodes.
        to: NodeSet,
        /// `None` asks each node for a new ticket.
        ticket: Option<u64>,
    },
    /// Try to acquire the lock, naming this waiter's entry.
    Attempt,
    /// No quorum lets this client use the list. It must leave, and wait without an order.
    Unordered,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    /// Awaits a quorum of replies to the latest poll, until this deadline.
    Polling(Timestamp),
    Waiting,
    Attempting,
    /// Backs off after a fault. The waiter keeps its ticket, so that an outage does not change the order. The
    /// nodes that granted the failed attempt have removed its entry, so a faulty waiter blocks no other.
    BackingOff,
}

/// One waiter for one lock, on up to `MAX` nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Waiter<const MAX: usize = MAX_NODES> {
    phase: Phase,
    ticket: Option<u64>,
    /// The replies to the latest poll.
    replies: [Option<Reply>; MAX],
    /// Nodes that owe a reply. Each has at most one request outstanding.
    pending: NodeSet,
    /// The pending nodes whose request predates the latest poll.
    outdated: NodeSet,
    /// Nodes that have given this waiter the turn since the latest poll.
    turn_nodes: NodeSet,
    /// Nodes where a request to enter the list was in flight when the attempt began, and may arrive after it.
    overtaken: NodeSet,
    /// Consecutive polls that found this waiter first, behind a holder.
    polls_as_first: u8,
    /// If the next poll finds this position or a later one, the turns are probably not being used.
    stall_position: u32,
    /// Failed attempts, and how many of the latest in a row were faults.
    failures: u8,
    faults: u8,
    not_before: Timestamp,
    next_poll: Option<Timestamp>,
}

impl<const MAX: usize> Waiter<MAX> {
    /// Enters the lists.
    ///
    /// # Panics
    /// If the quorum has more than `MAX` nodes.
    pub fn new(config: &Config, now: Timestamp, out: &mut Vec<Output>) -> Self {
        assert!(config.quorum.nodes() <= MAX, "a waiter of {MAX} nodes");
        let mut waiter = Self {
            phase: Phase::BackingOff,
            ticket: None,
            replies: [None; MAX],
            pending: NodeSet::EMPTY,
            outdated: NodeSet::EMPTY,
            turn_nodes: NodeSet::EMPTY,
            overtaken: NodeSet::EMPTY,
            polls_as_first: 0,
            stall_position: 0,
            failures: 0,
            faults: 0,
            not_before: now,
            next_poll: None,
        };
        waiter.poll(config, now, out);
        waiter
    }

    /// Takes one input and appends its consequences to `out`. `jitter` is a random number in 0..1.
    pub fn handle(
        &mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        jitter: f64,
        out: &mut Vec<Output>,
    ) {
        match (self.phase, input) {
            (Phase::Attempting | Phase::BackingOff, Input::Reply(node, _)) => {
                self.pending.remove(node);
            }
            (Phase::Polling(_) | Phase::Waiting, Input::Reply(node, reply)) => {
                self.on_reply(config, now, node, reply, jitter, out);
            }
            (_, Input::Failed { contended }) => self.on_failure(config, now, contended, jitter, out),
            (Phase::Attempting, _) => {}
            (_, Input::Wake) if self.poll_timeout().is_some_and(|at| now < at) => {}
            // The poll has timed out. Make an attempt, which finds the cause and reports it.
            (Phase::Polling(_), Input::Wake) => self.attempt(out),
            // A waiter that has the turn needs no poll. Its attempt follows below.
            (Phase::Waiting, Input::Wake) if self.has_turn(config) => {}
            (Phase::Waiting | Phase::BackingOff, Input::Wake) => self.poll(config, now, out),
            (Phase::BackingOff, _) => {}
            (_, Input::Notice(node, Notice::Go)) => {
                self.turn_nodes.insert(node);
                // Poll soon. If the other nodes send no notice, they have lost the entry or given the turn to
                // another waiter.
                self.wake_by(now + config.turn_timeout() / 8);
            }
            (_, Input::Notice(_, Notice::Next)) => {
                // Poll within one turn, to take over if the previous waiter does not use its own.
                let poll_interval = config.backoff.delay(u32::MAX, jitter);
                self.wake_by(now + config.turn_timeout().min(poll_interval));
            }
            (_, Input::Disconnected) => {
                // A notice may have been lost, so poll within one turn.
                let turn = config.turn_timeout();
                let pause = Backoff { initial: turn, max: turn }.delay(0, jitter);
                self.wake_by(now + pause);
            }
            (Phase::Waiting, Input::Released) | (_, Input::Vacated) if self.polls_as_first > 0 => {
                self.attempt(out)
            }
            (_, Input::Released | Input::Vacated) => {}
        }
        if self.phase == Phase::Waiting && self.has_turn(config) {
            if now < self.not_before {
                self.next_poll = Some(self.not_before);
            } else {
                self.attempt(out);
            }
        }
    }

    /// When to send [`Input::Wake`]; `None` during an attempt.
    pub fn poll_timeout(&self) -> Option<Timestamp> {
        match self.phase {
            Phase::Polling(until) => Some(until),
            Phase::Waiting | Phase::BackingOff => self.next_poll,
            Phase::Attempting => None,
        }
    }

    /// The ticket, once a quorum has proposed one.
    pub fn ticket(&self) -> Option<u64> {
        self.ticket
    }

    /// Whether this waiter has been first for so long that it should listen for [`Input::Released`].
    pub fn wants_releases(&self) -> bool {
        self.polls_as_first > 1
    }

    /// The nodes whose lists to leave after a win even if they granted the lock, because a delayed poll may
    /// have listed this waiter again.
    pub fn overtaken(&self) -> NodeSet {
        self.overtaken
    }

    fn has_turn(&self, config: &Config) -> bool {
        config.quorum.is_reached_by(self.turn_nodes.len())
    }

    fn wake_by(&mut self, at: Timestamp) {
        self.next_poll = Some(self.next_poll.map_or(at, |next| next.min(at)));
    }

    /// An attempt begins, with or without the turn.
    pub(crate) fn begin_attempt(&mut self) {
        self.phase = Phase::Attempting;
        self.overtaken = self.pending;
    }

    fn attempt(&mut self, out: &mut Vec<Output>) {
        self.begin_attempt();
        out.push(Output::Attempt);
    }

    fn poll(&mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) {
        self.phase = Phase::Polling(now + config.node_timeout);
        self.replies = [None; MAX];
        self.turn_nodes = NodeSet::EMPTY;
        self.next_poll = None;
        self.outdated = self.pending;
        self.enter(config.quorum.all().without(self.pending), out);
    }

    fn enter(&mut self, to: NodeSet, out: &mut Vec<Output>) {
        if !to.is_empty() {
            self.pending = self.pending.union(to);
            out.push(Output::Enter { to, ticket: self.ticket });
        }
    }

    fn on_failure(
        &mut self,
        config: &Config,
        now: Timestamp,
        contended: bool,
        jitter: f64,
        out: &mut Vec<Output>,
    ) {
        let earlier_failures = u32::from(self.failures);
        self.failures = self.failures.saturating_add(1);
        if contended {
            // Retry at once the first time. Later, pause for at most half a turn, so that it does not expire.
            let pause = match earlier_failures {
                0 => Duration::ZERO,
                _ => config.backoff.delay(earlier_failures - 1, jitter),
            };
            self.not_before = now + pause.min(config.turn_timeout() / 2);
            self.faults = 0;
            return self.poll(config, now, out);
        }
        self.faults = self.faults.saturating_add(1);
        self.phase = Phase::BackingOff;
        let mut pause = config.backoff.delay(u32::from(self.faults - 1), jitter);
        // If the lists still work, as during a rejoin, poll early enough to renew the turn before it expires.
        if self.is_listed_by_quorum(config) {
            pause = pause.min(config.turn_timeout() / 2);
        }
        self.next_poll = Some(now + pause);
    }

    fn on_reply(
        &mut self,
        config: &Config,
        now: Timestamp,
        node: NodeId,
        reply: Reply,
        jitter: f64,
        out: &mut Vec<Output>,
    ) {
        let was_pending = self.pending.remove(node);
        if !was_pending {
            return;
        }
        let was_outdated = self.outdated.remove(node);
        if was_outdated {
            // The latest poll skipped this node, because it still owed this reply.
            return self.enter(NodeSet::only(node), out);
        }
        self.replies[node.index()] = Some(reply);
        if self.is_listed_by_quorum(config) {
            self.on_listed(config, now, jitter, out);
        } else {
            self.end_poll_if_blocked(config.quorum, out);
        }
    }

    /// Ends the poll if so many nodes have denied it or failed that no quorum can list this waiter.
    fn end_poll_if_blocked(&mut self, quorum: Quorum, out: &mut Vec<Output>) {
        let denied = self.count_replies(Reply::Denied);
        let failed = self.count_replies(Reply::Failed);
        // Further denials would show that the lists cannot be used at all, so wait for them.
        let awaits_denials = denied > 0 && !self.pending.is_empty();
        if quorum.is_blocked_by(denied) {
            self.phase = Phase::Attempting;
            out.push(Output::Unordered);
        } else if quorum.is_blocked_by(denied + failed) && !awaits_denials {
            // Too many nodes have failed. Make an attempt, which finds the cause and reports it. Assume the
            // turn instead of attempting here, so that `handle` respects `not_before`.
            self.phase = Phase::Waiting;
            self.turn_nodes = quorum.all();
        }
    }

    /// Settles the ticket, notes the turns, and schedules the next poll. A quorum has listed this waiter.
    fn on_listed(&mut self, config: &Config, now: Timestamp, jitter: f64, out: &mut Vec<Output>) {
        let was_listed = self.ticket.is_some();
        let largest = self.list_entries().map(|(_, entry)| entry.ticket).max().unwrap_or(0);
        // The waiter keeps its first ticket, so that later polls do not change the order.
        let ticket = self.ticket.unwrap_or(largest);
        self.ticket = Some(ticket);

        let mut with_wrong_ticket = NodeSet::EMPTY;
        let mut with_turn = NodeSet::EMPTY;
        for (node, entry) in self.list_entries() {
            if entry.ticket != ticket {
                // A turn under another ticket does not count, because the correction can end it.
                with_wrong_ticket.insert(node);
            } else if entry.obstacle.is_none() {
                with_turn.insert(node);
            }
        }
        self.turn_nodes = self.turn_nodes.union(with_turn);
        self.enter(with_wrong_ticket.without(self.pending), out);

        let position = quorum_bound(config.quorum, self.list_entries().map(|(_, entry)| entry.position));
        let mut is_stalled = false;
        // Further replies to the same poll also arrive here, and must not count as another poll.
        if self.phase != Phase::Waiting {
            self.polls_as_first = if position == 0 { (self.polls_as_first + 1).min(2) } else { 0 };
            is_stalled = was_listed && position >= self.stall_position;
            self.stall_position = position.saturating_sub(MAX_STALLED_ADVANCE);
        }
        self.phase = Phase::Waiting;
        self.wake_by(now + self.pause(config, position, is_stalled, jitter));
    }

    fn count_replies(&self, kind: Reply) -> usize {
        self.replies.iter().filter(|reply| **reply == Some(kind)).count()
    }

    fn is_listed_by_quorum(&self, config: &Config) -> bool {
        config.quorum.is_reached_by(self.list_entries().count())
    }

    fn list_entries(&self) -> impl Iterator<Item = (NodeId, Standing)> {
        self.replies.iter().enumerate().filter_map(|(index, reply)| match reply {
            Some(Reply::Listed(entry)) => Some((NodeId::new(index), *entry)),
            _ => None,
        })
    }

    /// The pause before the next poll. Polls only make up for lost notices, so waiters further back poll less
    /// often, and the total load grows slowly with the length of the list.
    ///
    /// An expired turn passes to the next waiter only when some waiter polls, and that next waiter may be
    /// unresponsive too. In a stalled list, every waiter therefore polls when the turn ends.
    fn pause(&self, config: &Config, position: u32, is_stalled: bool, jitter: f64) -> Duration {
        let obstacle_ends = self.list_entries().map(|(_, entry)| match entry.obstacle {
            None => Duration::ZERO,
            Some(Obstacle::Turn(_)) if position > 0 && !is_stalled => Duration::MAX,
            Some(Obstacle::Held(left) | Obstacle::Turn(left)) => left,
        });
        let stagger = POLL_STAGGER * position + Duration::from_millis(1);
        let until_free = quorum_bound(config.quorum, obstacle_ends).saturating_add(stagger);

        let first_interval = config.backoff.delay(u32::MAX, jitter);
        let max_extra = MAX_POLL_INTERVAL.saturating_sub(first_interval);
        let extra = (config.turn_timeout() / 4 * position).min(max_extra);
        first_interval.saturating_add(extra).min(until_free)
    }
}

/// The smallest value `v` such that a quorum of the values is at most `v`.
fn quorum_bound<T: Ord + Default>(quorum: Quorum, values: impl Iterator<Item = T>) -> T {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values.into_iter().nth(quorum.needed() - 1).unwrap_or_default()
}
