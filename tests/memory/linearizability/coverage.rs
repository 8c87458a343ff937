//! The coverage marks of concurrent histories. A test records more histories until it has reached them all.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::history::{Call, Event, History};
use super::request::{Reply, Request, Write};
use crate::support::{DEADLINE, Deadline};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Mark {
    /// Two applied writes were in progress at once.
    ConcurrentWrites,
    Conflict,
    Replay,
    Reserved,
    LateRead,
    /// In a history with one lock, a write was refused with its token's successor.
    OutdatedRead,
    /// A read reported the version that an expiry had created.
    Expiry,
    /// Reads reported two deadlines for one version.
    Touched,
    /// A write replaced a value in time, but returned after its deadline. An unfenced read ran in between.
    RaceAtTheDeadline,
    /// A resend showed that an open write had been applied.
    OpenWriteApplied,
    /// An open write was applied only when it was resent.
    OpenWriteLost,
}

pub(super) const WITHOUT_FAULTS: [Mark; 9] = [
    Mark::ConcurrentWrites,
    Mark::Conflict,
    Mark::Replay,
    Mark::Reserved,
    Mark::LateRead,
    Mark::OutdatedRead,
    Mark::Expiry,
    Mark::Touched,
    Mark::RaceAtTheDeadline,
];
pub(super) const OF_FAULTS: [Mark; 2] = [Mark::OpenWriteApplied, Mark::OpenWriteLost];

/// What a test has checked so far.
pub(super) struct Coverage {
    least_histories: u64,
    required: Vec<Mark>,
    /// Limits the histories beyond `least_histories`.
    overtime: Option<Deadline>,
    histories: u64,
    calls: usize,
    open_calls: usize,
    /// How many histories have reached each mark.
    reached: BTreeMap<Mark, usize>,
}

impl Coverage {
    pub(super) fn new(least_histories: u64, required: &[Mark]) -> Self {
        Self {
            least_histories,
            required: required.to_vec(),
            overtime: None,
            histories: 0,
            calls: 0,
            open_calls: 0,
            reached: BTreeMap::new(),
        }
    }

    /// The seed of the next history, or `None` if there are enough.
    pub(super) fn next_seed(&mut self) -> Option<u64> {
        if self.histories >= self.least_histories {
            let missing = self.required.iter().find(|mark| !self.reached.contains_key(mark))?;
            let overtime = self.overtime.get_or_insert_with(|| Deadline::after(2 * DEADLINE));
            overtime.check(format_args!("none of {} histories has reached {missing:?}", self.histories));
        }
        Some(self.histories)
    }

    pub(super) fn add(&mut self, history: &History) {
        self.histories += 1;
        self.calls += history.calls.len();
        self.open_calls += history.calls.len() - history.answered().count();
        let marks = history.answered().flat_map(|(call, end, reply)| marks(history, call, end, reply));
        for mark in marks.collect::<BTreeSet<_>>() {
            *self.reached.entry(mark).or_default() += 1;
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { histories, calls, open_calls, reached, .. } = self;
        write!(formatter, "{histories} histories, {calls} calls, {open_calls} of them open; {reached:?}")
    }
}

/// The marks that one call has reached.
fn marks(history: &History, call: &Call, end: Event, reply: Reply) -> Vec<Mark> {
    let candidates = match (call.request, reply) {
        (_, Reply::Applied { version, replayed: false }) => vec![
            (Mark::ConcurrentWrites, overlaps_applied_write(history, call)),
            (Mark::RaceAtTheDeadline, races_with_a_read(history, end, version - 1)),
            (Mark::OpenWriteLost, is_first_reply_to_open_call(history, call)),
        ],
        (_, Reply::Applied { replayed: true, .. }) => {
            vec![(Mark::Replay, true), (Mark::OpenWriteApplied, is_first_reply_to_open_call(history, call))]
        }
        (_, Reply::Conflict { .. }) => vec![(Mark::Conflict, true)],
        (_, Reply::Reserved) => vec![(Mark::Reserved, true)],
        (Request::Read { .. }, Reply::Fenced { .. }) => vec![(Mark::LateRead, true)],
        (Request::Write(Write { token: Some(token), .. }), Reply::Fenced { seen }) => {
            let mut tokens = history.calls.iter().filter_map(|call| call.request.token());
            vec![(
                Mark::OutdatedRead,
                seen == token.token.get() + 1 && tokens.all(|other| other.lock == token.lock),
            )]
        }
        (_, Reply::Missing { version }) => vec![(Mark::Expiry, version > 0 && !is_written(history, version))],
        (_, Reply::Value { version, deadline: Some(deadline), .. }) => {
            vec![(Mark::Touched, deadlines(history, version).any(|other| other != deadline))]
        }
        _ => Vec::new(),
    };
    candidates.into_iter().filter_map(|(mark, is_reached)| is_reached.then_some(mark)).collect()
}

fn overlaps_applied_write(history: &History, call: &Call) -> bool {
    history.answered().any(|(other, end, reply)| {
        matches!(reply, Reply::Applied { replayed: false, .. })
            && (other.start.position + 1..end.position).contains(&call.start.position)
    })
}

/// Whether an unfenced read began between the deadline of the replaced version and the end of the write.
fn races_with_a_read(history: &History, end: Event, replaced: u64) -> bool {
    let mut reads = history.calls.iter().filter(|call| call.request == Request::UNFENCED_READ);
    let deadline = deadlines(history, replaced).max();
    deadline.is_some_and(|deadline| reads.any(|read| (deadline..end.time).contains(&read.start.time)))
}

fn is_first_reply_to_open_call(history: &History, call: &Call) -> bool {
    let is_earlier_copy =
        |other: &&Call| other.request == call.request && other.start.position < call.start.position;
    let copies: Vec<_> = history.calls.iter().filter(is_earlier_copy).collect();
    !copies.is_empty() && copies.iter().all(|copy| copy.end.is_none())
}

fn is_written(history: &History, version: u64) -> bool {
    history.answered().any(|(.., reply)| matches!(reply, Reply::Applied { version: at, .. } if at == version))
}

/// The deadlines that reads have reported for a version.
fn deadlines(history: &History, version: u64) -> impl Iterator<Item = i64> {
    history.answered().filter_map(move |(.., reply)| match reply {
        Reply::Value { version: at, deadline, .. } if at == version => deadline,
        _ => None,
    })
}
