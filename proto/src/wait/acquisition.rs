//! One acquisition that may wait: when it attempts, enters the wait lists, and gives up (`R13`, `R17`).
//!
//! ```text
//! Following   the previous waiter of this process holds the lock: wait for it without asking the nodes
//! Attempting  the host makes one attempt, and reports a failure
//! Listed      wait for the turn in the nodes' lists, as a `Waiter` decides
//! Pausing     outside the lists: wait for a release, the holder's expiry or the end of the backoff
//! ```
//!
//! Every notice is a hint, and a timer makes up for one that is lost. No decision here affects mutual
//! exclusion, since only an attempt acquires the lock.

mod contention;
#[cfg(test)]
mod tests;

use core::time::Duration;

pub use contention::Contention;

use crate::values::tally::MAX_NODES;
use crate::wait::retry::Backoff;
use crate::wait::waitlist::{self, Notice, Reply, Waiter};
use crate::{NodeId, NodeSet, Quorum, Timestamp};

const MILLISECOND: Duration = Duration::from_millis(1);

/// The settings of an [`Acquisition`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The size of the cluster.
    pub quorum: Quorum,
    /// The pauses between attempts.
    pub backoff: Backoff,
    /// How long to wait for a quorum of replies from the lists.
    pub node_timeout: Duration,
    /// When to give up.
    pub deadline: Option<Timestamp>,
    /// The number of attempts after which to give up. With a limit, an attempt follows each backoff pause.
    pub max_attempts: Option<u32>,
}

impl Config {
    /// The settings for the wait lists.
    pub fn list(&self) -> waitlist::Config {
        // If attempts are limited, they follow the backoff and replace most polls.
        let factor = if self.max_attempts.is_some() { 4 } else { 1 };
        let backoff = Backoff { max: self.backoff.max.saturating_mul(factor), ..self.backoff };
        waitlist::Config { quorum: self.quorum, backoff, node_timeout: self.node_timeout }
    }
}

/// What can end a wait, besides a timer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Wakeup {
    /// A turn in the wait lists.
    Turn,
    /// A release that the nodes publish: for a semaphore's first waiter, or where the lists are denied.
    Release,
    /// Nothing, because each attempt waits in the service's own queue.
    None,
}

/// What the client knows when an acquisition begins.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Start {
    /// How the waiter will be woken.
    pub wakeup: Wakeup,
    /// The last acquisition of this lock waited behind others, so an attempt would probably be refused.
    pub busy: bool,
    /// The previous waiter of this process holds the lock. [`Input::Vacated`] reports the end of its lease.
    pub follows: bool,
}

/// Why an attempt failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Failure {
    /// Other clients have the lock or the turn.
    Contended {
        /// The time until their keys expire on a quorum, if known.
        free_in: Option<Duration>,
        /// A minority granted the attempt.
        split: bool,
    },
    /// A temporary fault, including the loss of an entry in the service's own queue.
    Transient,
    /// Another attempt cannot succeed.
    Final,
}

/// An input from the host to an [`Acquisition`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The attempt failed.
    Failed(Failure),
    /// A node's reply to [`Output::enter`]. Pass exactly one for each node.
    Reply(NodeId, Reply),
    /// A node has published a notice for this waiter.
    Notice(NodeId, Notice),
    /// A node has confirmed [`Output::subscribe`].
    Subscribed(NodeId),
    /// A node has published a release.
    Released(NodeId),
    /// The connection to a node was lost, and with it the subscription and perhaps a notice.
    Disconnected(NodeId),
    /// This process's lease on the lock has ended. A new attempt is sent behind that lease's release.
    Vacated,
    /// The time from [`Acquisition::poll_timeout`] has come.
    Wake,
}

/// What an [`Acquisition`] asks of its host after one input, in the order of the fields.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[must_use]
pub struct Output {
    /// Enter the list at these nodes. Repeating it is how a waiter polls.
    pub enter: NodeSet,
    /// The ticket to enter with. `None` asks each node for a new one.
    pub ticket: Option<u64>,
    /// Subscribe to the lock's releases at these nodes, until the acquisition ends.
    pub subscribe: NodeSet,
    /// No quorum lets this client use the lists. Leave them all.
    pub denied: bool,
    /// The end of the wait.
    pub step: Option<Step>,
}

/// How a wait ends.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Make one attempt.
    Attempt(Rank),
    /// Report the latest error.
    GiveUp,
}

/// How an attempt relates to the wait lists.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Rank {
    /// The attempt is refused during a waiter's turn.
    Newcomer,
    /// The attempt names this waiter's entry.
    Listed,
    /// The attempt ignores the lists, which would otherwise starve a client that cannot enter them.
    Unordered,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Following {
        until: Timestamp,
        busy: bool,
    },
    Attempting,
    /// With limited attempts, the next is due at this time even without a turn.
    Listed(Option<Timestamp>),
    Pausing {
        until: Timestamp,
        ends_on_release: bool,
    },
    Done,
}

/// One acquisition, on up to `MAX` nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Acquisition<const MAX: usize = MAX_NODES> {
    phase: Phase,
    wakeup: Wakeup,
    /// The entry in the wait lists.
    waiter: Option<Waiter<MAX>>,
    attempts_left: Option<u32>,
    /// Nodes that were asked for a subscription on their current connection, and those that confirmed it.
    subscribe_sent: NodeSet,
    subscribed: NodeSet,
    /// Nodes that have published a release since the latest attempt began.
    released: NodeSet,
    /// An attempt was refused while the lists could not be used.
    ignores_lists: bool,
    /// The exponent of the backoff. A release resets it.
    backoff_exponent: u8,
    /// The number of split votes while the client was not in the wait lists.
    split_votes: u8,
}

impl<const MAX: usize> Acquisition<MAX> {
    /// Begins an acquisition. It allocates nothing unless it enters the lists.
    pub fn new(config: &Config, start: Start, now: Timestamp) -> (Self, Output) {
        let mut acquisition = Self {
            phase: Phase::Done,
            wakeup: start.wakeup,
            waiter: None,
            attempts_left: config.max_attempts,
            subscribe_sent: NodeSet::EMPTY,
            subscribed: NodeSet::EMPTY,
            released: NodeSet::EMPTY,
            ignores_lists: false,
            backoff_exponent: 0,
            split_votes: 0,
        };
        let mut out = Output::default();
        let busy = start.busy && config.max_attempts.is_none();
        if start.follows {
            // Wait only briefly for the previous waiter's lease to end. If another process releases or breaks
            // it, this process can learn that only from the nodes.
            let max_wait = (config.list().turn_timeout() / 8).min(config.backoff.max);
            acquisition.phase = Phase::Following { until: now + max_wait, busy };
        } else {
            acquisition.enter_or_attempt(config, now, busy, &mut out);
        }
        (acquisition, out)
    }

    /// Takes one input. `jitter` is a random number in 0..1.
    pub fn handle(&mut self, config: &Config, now: Timestamp, input: Input, jitter: f64) -> Output {
        let mut out = Output::default();
        let is_late = config.deadline.is_some_and(|deadline| deadline <= now);
        match (self.phase, input) {
            (Phase::Done, _) => {}
            (Phase::Attempting, Input::Failed(failure)) => {
                if is_late || failure == Failure::Final || self.attempts_left == Some(0) {
                    self.give_up(&mut out);
                } else {
                    self.on_failure(config, now, failure, jitter, &mut out);
                }
            }
            // The deadline does not interrupt an attempt, which may still succeed.
            (phase, _) if is_late && phase != Phase::Attempting => self.give_up(&mut out),
            (Phase::Following { busy, .. }, Input::Vacated) => {
                self.enter_or_attempt(config, now, busy, &mut out)
            }
            (Phase::Following { until, .. }, Input::Wake) if until <= now => {
                // The previous waiter's lease has not been seen to end, so the lock counts as busy.
                self.enter_or_attempt(config, now, true, &mut out);
            }
            (Phase::Pausing { until, .. } | Phase::Listed(Some(until)), Input::Wake) if until <= now => {
                self.attempt(&mut out);
            }
            (_, input) => {
                if let Some(input) = self.track_subscriptions(config, now, input) {
                    self.advance_waiter(config, now, input, jitter, &mut out);
                }
            }
        }
        // Check this after every input, because the releases may have arrived during the failed attempt.
        if let Phase::Pausing { ends_on_release: true, .. } = self.phase
            && config.quorum.is_reached_by(self.released.len())
        {
            self.backoff_exponent = 0;
            // After a split vote, delay the attempt at random, because a release wakes one waiter in every
            // process at the same moment.
            let max_delay = MILLISECOND * (1 << (self.split_votes / 2));
            let delay = max_delay.mul_f64(jitter);
            if self.split_votes == 0 {
                self.attempt(&mut out);
            } else {
                self.phase = Phase::Pausing { until: now + delay, ends_on_release: false };
            }
        }
        out
    }

    /// When to send [`Input::Wake`]; `None` during an attempt and after the end.
    pub fn poll_timeout(&self, config: &Config) -> Option<Timestamp> {
        let phase_timer = match self.phase {
            Phase::Attempting | Phase::Done => return None,
            Phase::Following { until, .. } | Phase::Pausing { until, .. } => Some(until),
            Phase::Listed(until) => until,
        };
        let waiter_timer = self.waiter.as_ref().and_then(Waiter::poll_timeout);
        [phase_timer, waiter_timer, config.deadline].into_iter().flatten().min()
    }

    /// The entry in the wait lists, if there is one.
    pub fn waiter(&self) -> Option<&Waiter<MAX>> {
        self.waiter.as_ref()
    }

    /// The nodes whose lists to leave when the acquisition ends, also by cancellation. A winner must also
    /// leave the nodes that did not grant the lock.
    pub fn to_leave(&self, config: &Config, won: bool) -> NodeSet {
        match &self.waiter {
            None => NodeSet::EMPTY,
            Some(waiter) if won => waiter.overtaken(),
            Some(_) => config.quorum.all(),
        }
    }

    /// Enters the wait lists if the lock is busy, and otherwise makes the first attempt.
    fn enter_or_attempt(&mut self, config: &Config, now: Timestamp, busy: bool, out: &mut Output) {
        if busy && self.wakeup == Wakeup::Turn {
            self.phase = Phase::Listed(None);
            self.enter(config, now, out);
        } else {
            self.attempt(out);
        }
    }

    fn attempt(&mut self, out: &mut Output) {
        self.phase = Phase::Attempting;
        self.released = NodeSet::EMPTY;
        self.attempts_left = self.attempts_left.map(|left| left.saturating_sub(1));
        let rank = match &mut self.waiter {
            Some(waiter) => {
                waiter.begin_attempt();
                Rank::Listed
            }
            None if self.ignores_lists => Rank::Unordered,
            None => Rank::Newcomer,
        };
        out.step = Some(Step::Attempt(rank));
    }

    fn give_up(&mut self, out: &mut Output) {
        self.phase = Phase::Done;
        out.step = Some(Step::GiveUp);
    }

    fn on_failure(
        &mut self,
        config: &Config,
        now: Timestamp,
        failure: Failure,
        jitter: f64,
        out: &mut Output,
    ) {
        let contended = matches!(failure, Failure::Contended { .. });
        let is_listed = self.waiter.is_some();
        if is_listed || (contended && self.wakeup == Wakeup::Turn) {
            let mut next_attempt = None;
            if config.max_attempts.is_some() {
                let pause = self.back_off(config, jitter);
                next_attempt = Some(now + pause);
            }
            self.phase = Phase::Listed(next_attempt);
            if is_listed {
                self.advance_waiter(config, now, waitlist::Input::Failed { contended }, jitter, out);
            } else {
                self.enter(config, now, out);
            }
            return;
        }
        let ends_on_release = contended && self.wakeup == Wakeup::Release;
        // With a subscription, polls are needed only for unpublished releases, so use the longest pause.
        let mut pause = if ends_on_release && self.is_subscribed(config) {
            config.backoff.delay(u32::MAX, jitter)
        } else {
            self.back_off(config, jitter)
        };
        if let Failure::Contended { free_in, split } = failure {
            // No release is published for keys that expire, so wake up just after their expiry.
            if let Some(free_in) = free_in {
                pause = pause.min(free_in.saturating_add(MILLISECOND));
            }
            self.split_votes = (self.split_votes + u8::from(split)).min(16);
        }
        if ends_on_release {
            self.ignores_lists = true;
            self.subscribe(config, out);
        }
        self.phase = Phase::Pausing { until: now + pause, ends_on_release };
    }

    fn back_off(&mut self, config: &Config, jitter: f64) -> Duration {
        let pause = config.backoff.delay(self.backoff_exponent.into(), jitter);
        self.backoff_exponent = self.backoff_exponent.saturating_add(1);
        pause
    }

    fn is_subscribed(&self, config: &Config) -> bool {
        config.quorum.is_reached_by(self.subscribed.len())
    }

    fn subscribe(&mut self, config: &Config, out: &mut Output) {
        out.subscribe = config.quorum.all().without(self.subscribe_sent);
        self.subscribe_sent = config.quorum.all();
    }

    /// Keeps track of subscriptions and releases. Returns what the input means for the entry in the lists.
    fn track_subscriptions(
        &mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
    ) -> Option<waitlist::Input> {
        let was_subscribed = self.is_subscribed(config);
        // A release can be missed while there is no subscription. An extra attempt makes up for that, unless
        // attempts are limited.
        let has_unlimited_attempts = config.max_attempts.is_none();
        match input {
            Input::Subscribed(node) => {
                self.subscribe_sent.insert(node);
                self.subscribed.insert(node);
                let gained_subscription = !was_subscribed && self.is_subscribed(config);
                if has_unlimited_attempts && gained_subscription && self.waiter.is_none() {
                    // Assume that a release was missed, so that `handle` ends the pause.
                    self.released = config.quorum.all();
                }
                None
            }
            Input::Disconnected(node) => {
                self.subscribe_sent.remove(node);
                self.subscribed.remove(node);
                let lost_subscription = was_subscribed && !self.is_subscribed(config);
                if has_unlimited_attempts
                    && lost_subscription
                    && let Phase::Pausing { until, .. } = &mut self.phase
                {
                    *until = (*until).min(now + config.list().turn_timeout());
                }
                Some(waitlist::Input::Disconnected)
            }
            Input::Released(node) => {
                self.released.insert(node);
                if self.waiter.is_none() || !config.quorum.is_reached_by(self.released.len()) {
                    return None;
                }
                self.released = NodeSet::EMPTY;
                Some(waitlist::Input::Released)
            }
            Input::Reply(node, reply) => Some(waitlist::Input::Reply(node, reply)),
            Input::Notice(node, notice) => Some(waitlist::Input::Notice(node, notice)),
            Input::Wake => Some(waitlist::Input::Wake),
            Input::Vacated if has_unlimited_attempts => Some(waitlist::Input::Vacated),
            // An attempt that overtook the release would waste one of the limited attempts.
            Input::Vacated => None,
            Input::Failed(_) => None,
        }
    }

    fn enter(&mut self, config: &Config, now: Timestamp, out: &mut Output) {
        let mut requests = Vec::new();
        self.waiter = Some(Waiter::new(&config.list(), now, &mut requests));
        self.apply_waiter_outputs(requests, out);
    }

    fn advance_waiter(
        &mut self,
        config: &Config,
        now: Timestamp,
        input: waitlist::Input,
        jitter: f64,
        out: &mut Output,
    ) {
        let Some(waiter) = &mut self.waiter else { return };
        let mut requests = Vec::new();
        waiter.handle(&config.list(), now, input, jitter, &mut requests);
        // Subscribe only after a reply, so that a failing subscription is retried once per poll.
        if waiter.wants_releases() && matches!(input, waitlist::Input::Reply(_, Reply::Listed(_))) {
            self.subscribe(config, out);
        }
        self.apply_waiter_outputs(requests, out);
    }

    fn apply_waiter_outputs(&mut self, requests: Vec<waitlist::Output>, out: &mut Output) {
        for request in requests {
            match request {
                waitlist::Output::Enter { to, ticket } => {
                    out.enter = out.enter.union(to);
                    out.ticket = ticket;
                }
                waitlist::Output::Attempt => self.attempt(out),
                waitlist::Output::Unordered => {
                    self.waiter = None;
                    self.wakeup = Wakeup::Release;
                    out.denied = true;
                    self.attempt(out);
                }
            }
        }
    }
}
