//! The store's side: the value, the task's record and the receipts, each a key of the executable specification.

use std::collections::BTreeMap;

use redfence_proto::FencingToken;
use redfence_proto::memory::claims::{self, Floors};
use redfence_proto::memory::fencing::{LockToken, Refusal};
use redfence_proto::memory::receipt::{self, Attempt, OUTCOME_PREFIX, Status};
use redfence_proto::memory::{Edit, Guarded, Operation, Put, commit};

use super::settings::{Mutant, StoreModel};

/// When the first value expires. Later values do not.
pub(super) const DEADLINE: i64 = 1;

/// The hash of the only task's name.
const TASK_NAME: u64 = 0;

/// What a task's record says about its claims.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Record {
    pub(super) latest: u32,
    pub(super) has_holder: bool,
    pub(super) is_done: bool,
}

/// A write as it reaches the store. Any number of its copies can arrive, at any time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Request {
    /// The idempotency key.
    pub(super) id: u8,
    /// Tells the requests of one idempotency key apart.
    pub(super) attempt: Attempt,
    /// Whether the commit includes a receipt. A direct caller of the store has only the operation ID.
    pub(super) has_receipt: bool,
    pub(super) is_removal: bool,
    pub(super) token: Option<u64>,
    pub(super) expected: Option<u64>,
    /// For a result: a version of the task's record at which the claim was current.
    pub(super) record_version: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    Applied,
    /// An earlier copy was applied.
    Replayed,
    /// The value's key has refused the write.
    Refused(Refusal),
    /// The task's record has changed.
    StaleClaim,
    Cancelled,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Value {
    Data,
    Record(Record),
    Receipt(Vec<u8>),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Keys {
    pub(super) value: Guarded<Value>,
    record: Guarded<Value>,
    receipts: BTreeMap<u8, Guarded<Value>>,
    floors: Floors,
}

pub(super) const fn fence(token: u64) -> LockToken<'static> {
    LockToken { lock: "lock", token: FencingToken::from_wire(token) }
}

impl Keys {
    pub(super) fn new() -> Self {
        let mut value = Guarded::starting_at(Value::Data);
        value.set_deadline(Some(DEADLINE));
        let mut keys =
            Self { value, record: Guarded::default(), receipts: BTreeMap::new(), floors: Floors::default() };
        keys.save(Record { latest: 0, has_holder: false, is_done: false });
        keys
    }

    pub(super) fn record(&self) -> Record {
        match self.record.value() {
            Some(Value::Record(record)) => *record,
            other => unreachable!("the task's key holds {other:?}"),
        }
    }

    /// Claims the task, whether or not the last claim has expired. Returns the claim's number.
    pub(super) fn claim(&mut self) -> u32 {
        let latest = self.record().latest + 1;
        self.save(Record { latest, has_holder: true, is_done: false });
        latest
    }

    /// The version of the task's record, if the claim with this number is current.
    pub(super) fn check_claim(&self, number: u32) -> Option<u64> {
        let record = self.record();
        claims::is_current(number, record.latest, record.has_holder).then_some(self.record.version())
    }

    /// Purges or cancels the task, which may still be claimed, and adds its name again.
    pub(super) fn purge_and_add(&mut self, model: &StoreModel) {
        self.floors.raise(TASK_NAME, self.record().latest, self.record.version(), 1);
        self.record = Guarded::default();
        let start = claims::start(self.floors.of(TASK_NAME)).expect("a small number");
        let latest = if model.has_mutant(Mutant::NumbersRestart) { 0 } else { start };
        let version = if model.has_mutant(Mutant::VersionsRestart) { 1 } else { u64::from(start) + 1 };
        while self.record.version() < version {
            self.save(Record { latest, has_holder: false, is_done: false });
        }
    }

    fn save(&mut self, record: Record) {
        // The model's own writes count down from the largest ID, so none repeats a writer's.
        let operation_id = Operation(u128::MAX - u128::from(self.record.version()));
        self.record.write(Value::Record(record), None, None, operation_id);
    }

    /// Executes one copy of a request, as the library's write path does.
    pub(super) fn execute(&mut self, model: &StoreModel, request: Request) -> Reply {
        // Expect no receipt at first. After a conflict there, its contents decide.
        let mut receipt_version = 0;
        loop {
            let reply = self.commit(request, receipt_version);
            let (recorded, version) = self.receipt(request);
            match (reply, receipt::stored_status(recorded, &request.attempt)) {
                (Some(Reply::Refused(refusal)), Status::Decided)
                    if receipt::may_hide_outcome(refusal)
                        && !model.has_mutant(Mutant::FencedSkipsReceipt) =>
                {
                    return Reply::Replayed;
                }
                (Some(reply), _) => return reply,
                (None, Status::Open) => receipt_version = version,
                (None, Status::Decided) => return Reply::Replayed,
                (None, _) => return Reply::Cancelled,
            }
        }
    }

    /// Makes the store refuse every copy of the request. Returns false if one has been applied.
    pub(super) fn cancel(&mut self, request: Request) -> bool {
        let (recorded, version) = self.receipt(request);
        let status = receipt::stored_status(recorded, &request.attempt);
        if status == Status::Decided || self.value.has_applied(Operation(request.id.into())) {
            return false;
        }
        if status == Status::Open {
            let cancelled = Value::Receipt(receipt::cancel(recorded.unwrap_or_default(), &request.attempt));
            let receipt_key = self.receipts.entry(request.id).or_default();
            receipt_key.compare_and_set(version, cancelled, Operation(u128::MAX - u128::from(version)));
        }
        true
    }

    fn receipt(&self, request: Request) -> (Option<&[u8]>, u64) {
        let receipt_key = self.receipts.get(&request.id);
        match receipt_key.and_then(|key| Some((key.value()?, key.version()))) {
            Some((Value::Receipt(recorded), version)) => (Some(recorded), version),
            _ => (None, 0),
        }
    }

    /// Returns `None` after a conflict at the receipt.
    fn commit(&mut self, request: Request, receipt_version: u64) -> Option<Reply> {
        let mut receipt_key = self.receipts.remove(&request.id).unwrap_or_default();
        let is_result = request.record_version.is_some();
        // Each server gives a result a new operation ID, so only its receipt recognizes a copy.
        let copy = if is_result { u128::from(receipt_key.version()) + 1 } else { 0 };
        let operation_id = Operation(copy << 8 | u128::from(request.id));
        let done = Record { has_holder: false, is_done: true, ..self.record() };

        let mut puts = Vec::new();
        if request.has_receipt {
            let outcome = if is_result { OUTCOME_PREFIX.to_vec() } else { Vec::new() };
            puts.push(conditional(&mut receipt_key, Value::Receipt(outcome), receipt_version));
        }
        if let Some(version) = request.record_version {
            puts.push(conditional(&mut self.record, Value::Record(done), version));
        }
        let value_index = puts.len();
        puts.push(Put {
            key: &mut self.value,
            edit: if request.is_removal { Edit::Remove } else { Edit::Set(Value::Data) },
            fence: request.token.map(fence),
            expected: request.expected,
            yields: request.token.is_none() && request.expected.is_some(),
        });
        let committed = commit(puts, operation_id, 0);

        if receipt_key.version() > 0 {
            self.receipts.insert(request.id, receipt_key);
        }
        match committed {
            Ok(commit) if commit.replayed => Some(Reply::Replayed),
            Ok(_) => Some(Reply::Applied),
            Err((index, refusal)) if index == value_index => Some(Reply::Refused(refusal)),
            Err((0, _)) if request.has_receipt => None,
            Err(_) => Some(Reply::StaleClaim),
        }
    }
}

fn conditional(key: &mut Guarded<Value>, value: Value, expected: u64) -> Put<'_, Value> {
    Put { key, edit: Edit::Set(value), fence: None, expected: Some(expected), yields: false }
}
