//! The sessions of one driver, and when each wants to be woken. This type does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::oneshot;

use crate::backend::redlock::wire::{Answer, SessionRequest};
use crate::lease::Command;
use crate::lease::report::NodeError;
use crate::proto::redlock::Reply;
use crate::proto::{NodeId, NodeSet, Timestamp};

/// Runs one session in the driver, and reports its results to the caller.
pub(super) trait SessionHandler: Send {
    fn handle(&mut self, input: SessionInput, outbox: &mut Outbox);

    /// When to send [`SessionInput::Time`].
    fn deadline(&self) -> Option<Timestamp>;

    fn is_over(&self) -> bool;
}

pub(super) enum SessionInput {
    /// The session was added to the table with this ID.
    Start(u64),
    /// A node's reply to the request with this serial number.
    Answer(NodeId, u32, Answer),
    /// `None`: the caller has gone.
    Command(Option<Command>),
    Time,
    /// The round of a failed extension, and whether the nodes have rejoined since.
    Joined(u32, bool),
    /// A node that was away votes again.
    NodeReturned(NodeId),
    /// The client's own release of this lease has its outcome.
    ReleaseEnded,
}

/// Work that the driver polls in its own task. It yields inputs, each with the ID of its session.
pub(super) type InputFuture = BoxFuture<'static, Vec<(u64, SessionInput)>>;

/// Turns the replies of `node` to these requests into inputs. Panics are caught, because `answers` can call a
/// user's connector or credentials provider, which must not end the driver.
pub(super) fn await_replies(
    node: NodeId,
    requests: &[Arc<SessionRequest>],
    answers: BoxFuture<'static, Vec<Answer>>,
) -> InputFuture {
    let requests = requests.to_vec();
    Box::pin(AssertUnwindSafe(answers).catch_unwind().map(move |answers| {
        let answers = answers.unwrap_or_else(|_panic| {
            // The request may still be on its way.
            let answer = Answer::failed(NodeError::Other("the request panicked".into()));
            vec![Answer { reply: Reply::Unknown, ..answer }; requests.len()]
        });
        reply_inputs(node, &requests, answers).collect()
    }))
}

pub(super) fn reply_inputs(
    node: NodeId,
    requests: &[Arc<SessionRequest>],
    answers: Vec<Answer>,
) -> impl Iterator<Item = (u64, SessionInput)> {
    requests.iter().zip(answers).map(move |(request, answer)| {
        (request.id.session, SessionInput::Answer(node, request.id.serial, answer))
    })
}

/// What the sessions ask of the driver.
#[derive(Default)]
pub(super) struct Outbox {
    /// The next flush.
    pub(super) requests: Vec<(Arc<SessionRequest>, NodeSet)>,
    pub(super) futures: Vec<InputFuture>,
    /// How many callers have been given a result.
    pub(super) woken: usize,
}

impl Outbox {
    /// Gives a caller its result, and counts it as woken unless it has gone.
    pub(super) fn reply<T>(&mut self, caller: oneshot::Sender<T>, result: T) {
        if caller.send(result).is_ok() {
            self.woken += 1;
        }
    }
}

#[derive(Default)]
pub(super) struct SessionTable {
    /// Each session, with the time of its entry in `timers`.
    sessions: BTreeMap<u64, (Box<dyn SessionHandler>, Option<Timestamp>)>,
    timers: BTreeSet<(Timestamp, u64)>,
    pub(super) outbox: Outbox,
}

impl SessionTable {
    pub(super) fn insert(&mut self, id: u64, session: Box<dyn SessionHandler>) {
        self.sessions.insert(id, (session, None));
        self.deliver(id, SessionInput::Start(id));
    }

    /// Does nothing if the session has ended.
    pub(super) fn deliver(&mut self, id: u64, input: SessionInput) {
        let Some((session, timer)) = self.sessions.get_mut(&id) else { return };
        if matches!(input, SessionInput::Time) {
            // `expire` has already removed the entry from `timers`.
            *timer = None;
        }
        // A user's recorder or subscriber runs in here. Its panic must not end the other leases.
        let handled = catch_unwind(AssertUnwindSafe(|| session.handle(input, &mut self.outbox)));
        let is_over = handled.is_err() || session.is_over();
        let deadline = if is_over { None } else { session.deadline() };
        // Reuse the timer when the deadline moves later, because most locks are released before it fires.
        let keeps_timer = matches!((*timer, deadline), (Some(at), Some(deadline)) if at <= deadline);
        if !keeps_timer {
            if let Some(at) = *timer {
                self.timers.remove(&(at, id));
            }
            if let Some(at) = deadline {
                self.timers.insert((at, id));
            }
            *timer = deadline;
        }
        if is_over {
            self.sessions.remove(&id);
        }
    }

    pub(super) fn node_returned(&mut self, node: NodeId) {
        let ids: Vec<_> = self.sessions.keys().copied().collect();
        for id in ids {
            self.deliver(id, SessionInput::NodeReturned(node));
        }
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Wakes the sessions whose deadline has passed.
    pub(super) fn expire(&mut self, now: Timestamp) {
        let later = self.timers.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut self.timers, later);
        for (_, id) in due {
            self.deliver(id, SessionInput::Time);
        }
    }
}
