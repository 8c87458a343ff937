//! Histories drawn from a seed, compared access by access with the specification in
//! `redfence_proto::memory` (R9).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redfence::memory::{
    BackendId, Change, Committed, Fence, Fetch, Guarded, Operation, Put, Read, Store, StoreError, Written,
};
use redfence_proto::FencingToken;
use redfence_proto::memory::fencing::{LockToken, Reading, Refusal, successor};
use redfence_proto::memory::{self as spec, Edit};

use crate::case::{Case, cases};
use crate::subject::{Kind, Subject};
use crate::support::soak;

const ACCESSES: usize = 300;
const KEYS: [&str; 3] = ["a", "b", "b/c"];
/// The last name contains characters that a store might mistake for a separator or a terminator.
const LOCKS: [&str; 3] = ["x", "y", "x:\0é"];
/// The first token of a history. The later ones do not fit into a Lua number or an SQL `bigint`.
const FIRST_TOKENS: [u64; 4] = [1, (1 << 53) - 2, (1 << 63) - 3, u64::MAX - 8];
/// A reservation of an hour, in microseconds. It outlasts the test, so the specification's clock can stand still.
const HOUR: i64 = 3_600_000_000;

/// The coverage marks: each must be reached by at least one history.
const SITUATIONS: [&str; 9] = [
    "applied",
    "replayed",
    "conflict",
    "reserved",
    "late read",
    "late write",
    "stale write",
    "stale renewal",
    "later key refuses",
];

pub(crate) fn cases() -> Vec<Case> {
    cases![Kind::ALL => any_history_is_answered_as_guarded_does]
}

async fn any_history_is_answered_as_guarded_does(kind: Kind) {
    let mut met = BTreeSet::new();
    for seed in 0..soak(4, 100) {
        let subject = Subject::start(kind).await;
        // Accesses alternate between two connections, which must see each other's writes.
        let stores = [subject.open().await, subject.open().await];
        let (mut clients, mut reference) = (Clients::new(seed), Reference::default());
        for number in 0..ACCESSES {
            let access = clients.draw(&reference, number);
            let (is, should_be) = (access.make(&*stores[number % 2]).await, access.imagine(&mut reference));
            assert_eq!(is, should_be, "seed {seed}, access {number}: {access:?}");
        }
        met.append(&mut reference.met);
    }
    assert_eq!(met, SITUATIONS.into());
}

#[derive(Clone, Debug)]
enum Access {
    Read { key: &'static str, fence: Option<Fence>, reading: Reading },
    Commit { parts: Vec<Part>, operation: Operation },
    Move { from: BackendId, to: BackendId },
    Look { prefix: &'static str, after: Option<&'static str>, most: usize },
}

/// One key of a commit.
#[derive(Clone, Debug)]
struct Part {
    key: &'static str,
    edit: Edit<Vec<u8>>,
    fence: Option<Fence>,
    expected: Option<u64>,
    yields: bool,
}

/// The result of an access, in a form that can be compared.
#[derive(PartialEq, Debug)]
enum Told {
    Read(Read<Vec<u8>>),
    Written(Written<Vec<u8>>),
    Committed(Committed),
    Done,
    OtherBackend { stored: BackendId, shown: BackendId },
    Seen(Vec<String>, Option<BackendId>),
}

/// Draws accesses. Most use a lock's latest token and a key's current version, so that a history is
/// not only refusals.
struct Clients {
    dice: fastrand::Rng,
    /// The latest token of each lock. The locks' tokens stay close to each other, and often coincide.
    tokens: [u64; LOCKS.len()],
}

impl Clients {
    fn new(seed: usize) -> Self {
        let first = FIRST_TOKENS[seed % FIRST_TOKENS.len()];
        Self { dice: fastrand::Rng::with_seed(seed as u64), tokens: [first; LOCKS.len()] }
    }

    fn draw(&mut self, reference: &Reference, number: usize) -> Access {
        let (mut keys, backend) = (KEYS, self.backend(reference));
        self.dice.shuffle(&mut keys);
        match self.dice.u32(..100) {
            0..35 => {
                let span = if self.one_in(4) { 0 } else { HOUR };
                let reading = self.pick([Reading::Plain, Reading::Reserving(span), Reading::Renewing(span)]);
                Access::Read { key: keys[0], fence: self.fence(&backend), reading }
            }
            35..93 => {
                let keys = &keys[..self.pick([1, 1, 1, 1, 2, 3])];
                let parts = keys.iter().map(|key| self.part(key, &backend, reference, number)).collect();
                let operation = if self.one_in(6) { self.dice.usize(..=number) } else { number };
                Access::Commit { parts, operation: Operation(operation as u128) }
            }
            93..96 => Access::Move { from: backend, to: BackendId::new(self.pick(["redlock", "etcd"])) },
            _ => {
                let (prefix, after) = (self.pick(["", "b", "b/"]), self.pick([None, Some("a"), Some("b")]));
                Access::Look { prefix, after, most: self.dice.usize(..4) }
            }
        }
    }

    fn part(&mut self, key: &'static str, backend: &BackendId, reference: &Reference, number: usize) -> Part {
        let edit = match self.dice.u32(..20) {
            0..13 => Edit::Set(number.to_string().into_bytes()),
            13..16 => Edit::Remove,
            16..19 => Edit::Check,
            _ => Edit::Forget,
        };
        let version = reference.values.get(key).map_or(0, Guarded::version);
        let expected = self.pick([None, None, None, Some(version), Some(version), Some(version ^ 1)]);
        Part { key, edit, fence: self.fence(backend), expected, yields: self.one_in(3) }
    }

    fn fence(&mut self, backend: &BackendId) -> Option<Fence> {
        let lock = self.pick([0, 0, 1, 1, 2]);
        if self.one_in(10) {
            let largest = self.tokens.into_iter().fold(0, u64::max);
            self.tokens[lock] = largest.max(self.tokens[lock].saturating_add(1));
        }
        let token = self.tokens[lock] - u64::from(self.one_in(8));
        let fence = Fence::new(backend.clone(), FencingToken::from_wire(token));
        match self.dice.u32(..10) {
            0..2 => None,
            2 => Some(fence),
            _ => Some(fence.for_lock(LOCKS[lock])),
        }
    }

    /// Draws a back end, usually the one that the store accepts.
    fn backend(&mut self, reference: &Reference) -> BackendId {
        let any = BackendId::new(self.pick(["redlock", "etcd"]));
        reference.backend.clone().filter(|_| !self.one_in(10)).unwrap_or(any)
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.dice.u32(..count) == 0
    }

    fn pick<T: Copy, const N: usize>(&mut self, options: [T; N]) -> T {
        options[self.dice.usize(..N)]
    }
}

impl Part {
    fn put(&self) -> Put<'_> {
        let mut put = match &self.edit {
            Edit::Set(value) => Put::set(self.key, value),
            Edit::Remove => Put::remove(self.key),
            Edit::Check => Put::check(self.key),
            Edit::Forget => Put::forget(self.key),
        };
        (put.fence, put.expected, put.yields) = (self.fence.as_ref(), self.expected, self.yields);
        put
    }
}

/// The commit as an argument of `Store::write`, if it can be expressed as one.
fn as_change(parts: &[Part], operation: Operation) -> Option<Change<'_>> {
    let [Part { edit, fence, expected, yields: false, .. }] = parts else { return None };
    let value = match edit {
        Edit::Set(value) => Some(value.as_slice()),
        Edit::Remove => None,
        Edit::Check | Edit::Forget => return None,
    };
    Some(Change { value, fence: fence.as_ref(), expected: *expected, operation })
}

impl Access {
    async fn make(&self, store: &dyn Store) -> Told {
        let answer = match self {
            Self::Read { key, fence, reading: Reading::Plain } => {
                store.read(key, fence.as_ref()).await.map(Told::Read)
            }
            Self::Read {
                key,
                fence,
                reading: reading @ (Reading::Reserving(span) | Reading::Renewing(span)),
            } => {
                let mut options = Fetch::default().reserving(Duration::from_micros(span.cast_unsigned()));
                (options.fence, options.renew) = (fence.as_ref(), matches!(reading, Reading::Renewing(_)));
                store.fetch(key, options).await.map(|read| match read {
                    Read::Value { value: entry, version } => {
                        Told::Read(Read::Value { value: entry.value, version })
                    }
                    Read::Missing { version } => Told::Read(Read::Missing { version }),
                    Read::Fenced { seen } => Told::Read(Read::Fenced { seen }),
                })
            }
            Self::Commit { parts, operation } => match as_change(parts, *operation) {
                Some(change) => store.write(parts[0].key, change).await.map(Told::Written),
                None => {
                    let puts: Vec<_> = parts.iter().map(Part::put).collect();
                    store.commit(&puts, *operation).await.map(Told::Committed)
                }
            },
            Self::Move { from, to } => store.change_backend(from, to).await.map(|()| Told::Done),
            Self::Look { prefix, after, most } => {
                let keys = store.keys(prefix, *after, *most).await.expect("keys");
                store.backend().await.map(|backend| Told::Seen(keys, backend))
            }
        };
        match answer {
            Ok(told) => told,
            Err(StoreError::OtherBackend { stored, shown }) => Told::OtherBackend { stored, shown },
            Err(error) => panic!("{self:?}: {error:?}"),
        }
    }

    fn imagine(&self, reference: &mut Reference) -> Told {
        match self {
            Self::Read { key, fence, reading } => reference
                .admit(fence.as_ref())
                .unwrap_or_else(|| Told::Read(reference.read(key, fence.as_ref(), *reading))),
            Self::Commit { parts, operation } => {
                if let Some(refusal) = reference.admit(parts.iter().find_map(|part| part.fence.as_ref())) {
                    return refusal;
                }
                let committed = reference.commit(parts, *operation);
                match as_change(parts, *operation) {
                    Some(_) => Told::Written(committed.written().expect("a write does not yield")),
                    None => Told::Committed(committed),
                }
            }
            Self::Move { from, to } => reference.change_backend(from, to),
            Self::Look { prefix, after, most } => {
                let keys =
                    reference.values.iter().filter(|(_, value)| value.value().is_some()).map(|(key, _)| *key);
                let keys =
                    keys.filter(|key| key.starts_with(prefix) && after.is_none_or(|after| *key > after));
                Told::Seen(keys.take(*most).map(str::to_owned).collect(), reference.backend.clone())
            }
        }
    }
}

/// The executable specification of a whole store.
#[derive(Default)]
struct Reference {
    backend: Option<BackendId>,
    values: BTreeMap<&'static str, Guarded<Vec<u8>>>,
    /// Which of [`SITUATIONS`] have occurred.
    met: BTreeSet<&'static str>,
}

impl Reference {
    /// Returns the refusal of a fence from another back end.
    fn admit(&mut self, fence: Option<&Fence>) -> Option<Told> {
        let shown = fence?.backend.clone();
        let stored = self.backend.get_or_insert_with(|| shown.clone()).clone();
        (stored != shown).then_some(Told::OtherBackend { stored, shown })
    }

    fn read(&mut self, key: &'static str, fence: Option<&Fence>, reading: Reading) -> Read<Vec<u8>> {
        if matches!(reading, Reading::Renewing(_)) && fence.is_some_and(|fence| self.is_stale(key, fence)) {
            self.met.insert("stale renewal");
        }
        let read = spec::fetch(self.values.entry(key).or_default(), fence.map(LockToken::from), reading, 0);
        self.met.extend(matches!(read, Read::Fenced { .. }).then_some("late read"));
        read
    }

    fn commit(&mut self, parts: &[Part], operation: Operation) -> Committed {
        let is_stale = |part: &Part| part.fence.as_ref().is_some_and(|fence| self.is_stale(part.key, fence));
        let stale: Vec<_> = parts.iter().map(is_stale).collect();
        let mut keys: Vec<_> =
            parts.iter().map(|part| self.values.remove(part.key).unwrap_or_default()).collect();
        let puts = keys.iter_mut().zip(parts).map(|(key, part)| spec::Put {
            key,
            edit: part.edit.clone(),
            fence: part.fence.as_ref().map(LockToken::from),
            expected: part.expected,
            yields: part.yields,
        });
        let outcome = spec::commit(puts.collect(), operation, 0);
        self.met.extend(matches!(outcome, Err((1.., _))).then_some("later key refuses"));
        let (situation, committed) = match outcome {
            Ok(spec::Commit { versions, replayed }) => (
                if replayed { "replayed" } else { "applied" },
                Committed::Applied { versions, replayed, receipt: Vec::new() },
            ),
            Err((index, Refusal::Fenced(seen))) => {
                (if stale[index] { "stale write" } else { "late write" }, Committed::Fenced { index, seen })
            }
            Err((index, Refusal::Conflict)) => {
                let (version, value) = (keys[index].version(), keys[index].value().cloned());
                ("conflict", Committed::Conflict { index, version, value })
            }
            Err((index, Refusal::Reserved)) => ("reserved", Committed::Reserved { index }),
        };
        self.met.insert(situation);
        self.values.extend(parts.iter().map(|part| part.key).zip(keys));
        committed
    }

    /// Whether the key would pass a check under this fence, but refuse an unversioned write.
    fn is_stale(&self, key: &str, fence: &Fence) -> bool {
        let attempt = |edit| {
            let key = &mut self.values.get(key).cloned().unwrap_or_default();
            let put = spec::Put { key, edit, fence: Some(fence.into()), expected: None, yields: false };
            spec::commit(vec![put], Operation(u128::MAX), 0)
        };
        attempt(Edit::Check).is_ok()
            && attempt(Edit::Remove) == Err((0, Refusal::Fenced(successor(fence.token))))
    }

    fn change_backend(&mut self, from: &BackendId, to: &BackendId) -> Told {
        match &self.backend {
            Some(stored) if stored == to => return Told::Done,
            Some(stored) if stored != from => {
                return Told::OtherBackend { stored: stored.clone(), shown: from.clone() };
            }
            _ => {}
        }
        self.backend = Some(to.clone());
        self.values.values_mut().for_each(Guarded::forget_tokens);
        Told::Done
    }
}
