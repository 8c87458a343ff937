//! The writers, their steps, and the violations that those record.

use redfence_proto::memory::fencing::{Reading, Refusal};
use redfence_proto::memory::{Guarded, Read, fetch, receipt};
use redfence_proto::redlock::invariants;

use super::action::Action;
use super::keys::{DEADLINE, Keys, Reply, Request, fence};
use super::settings::{Fault, Mutant, StoreModel, Style};

/// A reservation lasts until it is ended.
const RESERVATION: i64 = 100;

/// The idempotency key that all copies of an edit share.
const EDIT_ID: u8 = u8::MAX;

/// The state of the key that a write is computed from.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Base {
    pub(super) version: u64,
    /// The number of writes until then. Unlike the version, the store does not know it.
    writes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Write {
    request: Request,
    /// `None` for a write that overwrites on purpose.
    base: Option<Base>,
    is_applied: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// The write is in flight.
    Sent(Write),
    /// The server has received a refusal that is not final.
    Cancelling(Write),
    /// A read was fenced, or the claim has ended.
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Writer {
    pub(super) style: Option<Style>,
    phase: Phase,
    pub(super) base: Option<Base>,
    claim_number: Option<u32>,
    sent: u8,
    refused: Option<Write>,
    abandoned: Option<Write>,
    has_written: bool,
    /// Whether the store has seen this writer's token.
    has_shown_token: bool,
    is_fenced: bool,
    has_unanswered_read: bool,
}

impl Writer {
    pub(super) fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Violations {
    pub(super) update_lost: bool,
    pub(super) applied_twice: bool,
    pub(super) refused_write_applied: bool,
    pub(super) stale_claim_admitted: bool,
    pub(super) needless_refusal: bool,
}

/// The store, its writers, and the violations so far.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(super) keys: Keys,
    pub(super) writers: Vec<Writer>,
    /// The number of applied writes.
    pub(super) writes: u64,
    /// The writer that made the task's latest claim, unless the task was purged since.
    claimant: Option<usize>,
    was_purged: bool,
    was_edited: bool,
    was_evicted: bool,
    pub(super) violations: Violations,
}

impl State {
    pub(super) fn new(writers: usize) -> Self {
        Self {
            keys: Keys::new(),
            writers: vec![Writer::default(); writers],
            writes: 0,
            claimant: None,
            was_purged: false,
            was_edited: false,
            was_evicted: false,
            violations: Violations::default(),
        }
    }

    pub(super) fn can_purge(&self) -> bool {
        !self.was_purged && self.claimant.is_some()
    }

    pub(super) fn can_evict(&self, model: &StoreModel) -> bool {
        model.fault == Some(Fault::Eviction) && !self.was_evicted
    }

    pub(super) fn two_have_written(&self) -> bool {
        self.writers.iter().filter(|writer| writer.has_written).count() >= 2
    }

    /// No larger token exists than the last writer's, so only a changed value can refuse it.
    pub(super) fn is_newest_holder_refused(&self) -> bool {
        self.writers.last().is_some_and(|writer| writer.is_fenced)
    }

    pub(super) fn is_cancelling(&self) -> bool {
        self.writers.iter().any(|writer| matches!(writer.phase, Phase::Cancelling(_)))
    }

    pub(super) fn is_done_again(&self) -> bool {
        self.was_purged && self.keys.record().is_done
    }

    pub(super) fn writer_actions(&self, model: &StoreModel, who: usize, actions: &mut Vec<Action>) {
        let writer = &self.writers[who];
        let Some(style) = writer.style else {
            // A result needs a claim, and a completed task has none to give.
            let can_begin = |style: &&Style| !style.is_result() || !self.keys.record().is_done;
            return actions
                .extend(model.styles.iter().filter(can_begin).map(|&style| Action::Begin(who, style)));
        };
        // A read matters only if a write can follow, so this bound ends the reads too.
        let can_send = self.writers.iter().map(|writer| writer.sent).sum::<u8>() < model.writes;
        match writer.phase {
            Phase::Idle if can_send => {
                if style.is_protected() {
                    actions.extend([Action::Read(who), Action::ReadLate(who)]);
                }
                // A late read moves the version that the store has recorded. Only a writer without its own relies on that.
                if model.late_reads && style.is_protected() && !style.sends_version() {
                    actions.push(Action::LoseRead(who));
                }
                if writer.base.is_some() || !style.is_protected() {
                    actions.push(Action::Send(who));
                }
            }
            // `Unheard` stays enabled, so any number of copies can precede the reply.
            Phase::Sent(_) => actions.extend([Action::Unheard(who), Action::Reply(who)]),
            Phase::Cancelling(_) => actions.extend([Action::Unheard(who), Action::Cancel(who)]),
            Phase::Idle | Phase::Ended => {}
        }
        if style.has_lease() && writer.base.is_some() {
            actions.push(Action::Renew(who));
        }
        if writer.has_unanswered_read {
            actions.push(Action::LateRead(who));
        }
        if writer.refused.is_some() {
            actions.push(Action::Late(who));
        }
        if writer.abandoned.is_some() {
            actions.push(Action::LateAbandoned(who));
        } else if model.fault == Some(Fault::AbandonedWrite) && matches!(writer.phase, Phase::Sent(_)) {
            actions.push(Action::Abandon(who));
        }
    }

    pub(super) fn apply(&mut self, model: &StoreModel, action: Action) {
        match action {
            Action::Begin(who, style) => self.begin(who, style),
            Action::Read(who) => self.read(model, who, 0),
            Action::ReadLate(who) => self.read(model, who, DEADLINE),
            Action::LoseRead(who) => self.writers[who].has_unanswered_read = true,
            Action::LateRead(who) => {
                fetch(&mut self.keys.value, Some(fence(model.token_of(who))), Reading::Plain, 0);
                self.writers[who].has_shown_token = true;
            }
            Action::Renew(who) => {
                fetch(&mut self.keys.value, Some(fence(model.token_of(who))), Reading::Renewing(0), 0);
            }
            Action::Send(who) => self.send(model, who),
            Action::Unheard(who) => {
                let mut phase = self.writers[who].phase;
                if let Phase::Sent(write) | Phase::Cancelling(write) = &mut phase {
                    self.execute(model, who, write);
                }
                self.writers[who].phase = phase;
            }
            Action::Reply(who) => self.reply(model, who),
            Action::Cancel(who) => {
                let Phase::Cancelling(write) = self.writers[who].phase else { unreachable!("not enabled") };
                let is_refused = self.keys.cancel(write.request);
                self.conclude(who, write, is_refused);
            }
            Action::Late(who) => {
                let mut write = self.writers[who].refused.expect("a refused write");
                self.violations.refused_write_applied |=
                    self.execute(model, who, &mut write) == Reply::Applied;
            }
            Action::Abandon(who) => {
                let writer = &mut self.writers[who];
                let Phase::Sent(write) = std::mem::take(&mut writer.phase) else {
                    unreachable!("not enabled")
                };
                writer.abandoned = Some(write);
                writer.base = None;
            }
            Action::LateAbandoned(who) => {
                let Writer { abandoned, base, .. } = self.writers[who];
                let mut write = abandoned.expect("an abandoned write");
                self.execute(model, who, &mut write);
                self.writers[who].abandoned = Some(write);
                // The writer does not learn what it has written.
                self.writers[who].base = base;
            }
            Action::Evict => {
                self.keys.value = Guarded::default();
                self.was_evicted = true;
            }
            Action::PurgeAndAdd => {
                self.keys.purge_and_add(model);
                self.claimant = None;
                self.was_purged = true;
            }
        }
    }

    fn style(&self, who: usize) -> Style {
        self.writers[who].style.expect("the writer has begun")
    }

    fn begin(&mut self, who: usize, style: Style) {
        self.writers[who].style = Some(style);
        if style.is_result() {
            self.writers[who].claim_number = Some(self.keys.claim());
            self.claimant = Some(who);
        }
    }

    fn read(&mut self, model: &StoreModel, who: usize, now: i64) {
        let style = self.style(who);
        let token = style.has_lease().then_some(fence(model.token_of(who)));
        let reading = match style {
            Style::LockedUpdate => Reading::Reserving(RESERVATION),
            _ if model.has_mutant(Mutant::NoReadVersion) => Reading::Renewing(0),
            _ => Reading::Plain,
        };
        let read = match token {
            None if model.has_mutant(Mutant::ExpiryNotRecorded) => {
                fetch(&mut self.keys.value.clone(), None, reading, now)
            }
            _ => fetch(&mut self.keys.value, token, reading, now),
        };
        let writer = &mut self.writers[who];
        writer.has_shown_token |= token.is_some();
        match read {
            Read::Value { version, .. } | Read::Missing { version } => {
                writer.base = Some(Base { version, writes: self.writes });
            }
            Read::Fenced { .. } => writer.phase = Phase::Ended,
        }
    }

    fn send(&mut self, model: &StoreModel, who: usize) {
        let style = self.style(who);
        let writer = &mut self.writers[who];
        // A server reads the task's record before it writes a result, and refuses a claim that has ended.
        let record_version = writer.claim_number.and_then(|number| self.keys.check_claim(number));
        if writer.claim_number.is_some() && record_version.is_none() {
            writer.phase = Phase::Ended;
            return;
        }
        let omits_fence = style.is_result() && model.has_mutant(Mutant::ResultWithoutFence);
        let omits_version = style.is_result() && model.has_mutant(Mutant::ResultWithoutVersion);
        let distrusts_store = writer.has_unanswered_read && !model.has_mutant(Mutant::TrustsLateRead);
        let sends_version = (style.sends_version() && !omits_version) || distrusts_store;
        let expected = if sends_version { writer.base.map(|base| base.version) } else { None };
        // Unique among the writes of all writers.
        let attempt = (who as u8) << 4 | writer.sent;
        let id = match style {
            Style::Edit if model.has_mutant(Mutant::EditsShareNoKey) => EDIT_ID - who as u8,
            Style::Edit => EDIT_ID,
            _ => attempt,
        };
        let request = Request {
            id,
            attempt: [attempt; 16],
            has_receipt: style.is_result()
                || matches!(style, Style::Versioned | Style::Removal | Style::Edit),
            is_removal: style == Style::Removal,
            token: (style.has_lease() && !omits_fence).then_some(model.token_of(who)),
            expected,
            record_version,
        };
        writer.sent += 1;
        writer.phase = Phase::Sent(Write { request, base: writer.base, is_applied: false });
    }

    /// Executes one copy of a write, and records any violation.
    fn execute(&mut self, model: &StoreModel, who: usize, write: &mut Write) -> Reply {
        let reply = self.keys.execute(model, write.request);
        self.writers[who].has_shown_token |= write.request.token.is_some();
        match reply {
            Reply::Applied => self.note_applied(model, who, write),
            Reply::Refused(Refusal::Fenced(_)) => {
                // A fence may refuse only a superseded holder, or one whose read is out of date.
                let is_late = self.writers[who + 1..].iter().any(|later| later.has_shown_token);
                let is_outdated = write.base.is_some_and(|base| base.writes != self.writes);
                let writer = &mut self.writers[who];
                self.violations.needless_refusal |= !is_late && !is_outdated && !writer.is_fenced;
                writer.is_fenced = true;
            }
            _ => {}
        }
        reply
    }

    fn note_applied(&mut self, model: &StoreModel, who: usize, write: &mut Write) {
        let is_lost = |base: Base| invariants::no_lost_update(base.writes, self.writes).is_err();
        self.violations.update_lost |= write.base.is_some_and(is_lost);
        let is_edit = self.style(who) == Style::Edit;
        self.violations.applied_twice |= write.is_applied || (is_edit && self.was_edited);
        self.was_edited |= is_edit;
        self.violations.stale_claim_admitted |=
            write.request.record_version.is_some() && self.claimant != Some(who);
        write.is_applied = true;
        self.writes += 1;
        if model.has_mutant(Mutant::WriteIsRead) {
            fetch(&mut self.keys.value, write.request.token.map(fence), Reading::Plain, 0);
        }
        // The writer can compute its next write from this one, without a read.
        let own = Base { version: self.keys.value.version(), writes: self.writes };
        let writer = &mut self.writers[who];
        writer.base = writer.base.and(Some(own));
    }

    fn reply(&mut self, model: &StoreModel, who: usize) {
        let Phase::Sent(mut write) = self.writers[who].phase else { unreachable!("not enabled") };
        let reply = self.execute(model, who, &mut write);
        let request = write.request;
        let skips_receipt = request.record_version.is_some() && model.has_mutant(Mutant::RefusalNotRecorded);
        match reply {
            Reply::Refused(refusal)
                if !receipt::is_final(refusal, request.expected, self.keys.value.version())
                    && !skips_receipt =>
            {
                assert!(request.has_receipt, "only a receipt can make {refusal:?} final");
                self.writers[who].phase = Phase::Cancelling(write);
            }
            _ => self.conclude(who, write, !matches!(reply, Reply::Applied | Reply::Replayed)),
        }
    }

    /// The writer learns the outcome of its write.
    fn conclude(&mut self, who: usize, write: Write, is_refused: bool) {
        self.violations.refused_write_applied |= is_refused && write.is_applied;
        let is_applied = write.is_applied || (self.style(who) == Style::Edit && self.was_edited);
        let writer = &mut self.writers[who];
        writer.phase = Phase::Idle;
        if is_refused {
            writer.refused = Some(write);
        } else {
            assert!(is_applied, "a write was confirmed, but not applied");
            writer.has_written = true;
        }
    }
}
