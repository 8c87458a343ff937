//! The executable specification of one key, for a caller that cannot see the store's clock.
//!
//! [`Guarded`] decides every reply. This module adds only the uncertainty about time: a deadline is known to lie
//! in an interval, so a call may find the value either alive or expired.

use redfence::memory::{Guarded, Operation, Read};
use redfence_proto::memory::fencing::{LockToken, Reading, Refusal};
use redfence_proto::memory::{self as spec, Edit};

use super::request::{Reply, Request, Write};

/// The time that `fetch` and `commit` are given. It precedes every deadline, and reservations outlast a history.
const STOPPED_CLOCK: i64 = 0;

/// A range of times on the store's clock, in microseconds, with both ends.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Interval {
    pub(super) earliest: i64,
    pub(super) latest: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Lifetime {
    ttl: i64,
    deadline: Interval,
}

/// One state that a key may be in.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Key {
    guarded: Guarded<u64>,
    lifetime: Option<Lifetime>,
}

impl Key {
    /// The states in which a call can find the key, if the store executes it at some time in `during`.
    pub(super) fn found(&self, during: Interval) -> impl Iterator<Item = Self> {
        let may_live = self.lifetime.is_none_or(|lifetime| during.earliest < lifetime.deadline.latest);
        may_live.then(|| self.clone()).into_iter().chain(self.expired_by(during.latest))
    }

    /// Executes a request, and returns whether it can have this reply.
    pub(super) fn answers(&mut self, request: Request, during: Interval, reply: Reply) -> bool {
        // A read that reports a possible deadline ends the uncertainty.
        if let Reply::Value { deadline: Some(deadline), .. } = reply
            && let Some(Lifetime { ttl, deadline: known }) = self.lifetime
            && (known.earliest..=known.latest).contains(&deadline)
        {
            self.set_lifetime(Some(Lifetime {
                ttl,
                deadline: Interval { earliest: deadline, latest: deadline },
            }));
        }
        self.execute(request, during) == reply
    }

    pub(super) fn execute(&mut self, request: Request, during: Interval) -> Reply {
        match request {
            Request::Read { token, reading } => self.read(token, reading),
            Request::Write(write) => self.write(write, during),
            Request::Touch => {
                self.start_ttl(self.lifetime.map(|lifetime| lifetime.ttl), during);
                Reply::Touched
            }
        }
    }

    fn expired_by(&self, time: i64) -> Option<Self> {
        self.lifetime?;
        let mut guarded = self.guarded.clone();
        guarded.expire(time);
        guarded.value().is_none().then_some(Self { guarded, lifetime: None })
    }

    fn read(&mut self, token: Option<LockToken<'_>>, reading: Reading) -> Reply {
        match spec::fetch(&mut self.guarded, token, reading, STOPPED_CLOCK) {
            Read::Fenced { seen } => Reply::Fenced { seen: seen.get() },
            _ if matches!(reading, Reading::Renewing(_)) => Reply::Renewed,
            Read::Missing { version } => Reply::Missing { version },
            Read::Value { value, version } => {
                Reply::Value { value, version, deadline: self.guarded.deadline() }
            }
        }
    }

    fn write(&mut self, write: Write, during: Interval) -> Reply {
        let Write { id, removes, token, expected, yields, ttl } = write;
        let edit = if removes { Edit::Remove } else { Edit::Set(id) };
        let put = spec::Put { key: &mut self.guarded, edit, fence: token, expected, yields };
        match spec::commit(vec![put], Operation(id.into()), STOPPED_CLOCK) {
            Ok(spec::Commit { versions, replayed }) => {
                if !replayed {
                    self.start_ttl(ttl, during);
                }
                Reply::Applied { version: versions[0], replayed }
            }
            Err((_, Refusal::Fenced(seen))) => Reply::Fenced { seen: seen.get() },
            Err((_, Refusal::Conflict)) => {
                Reply::Conflict { value: self.guarded.value().copied(), version: self.guarded.version() }
            }
            Err((_, Refusal::Reserved)) => Reply::Reserved,
        }
    }

    fn start_ttl(&mut self, ttl: Option<i64>, during: Interval) {
        self.set_lifetime(ttl.map(|ttl| {
            let deadline =
                Interval { earliest: during.earliest + ttl, latest: during.latest.saturating_add(ttl) };
            Lifetime { ttl, deadline }
        }));
    }

    fn set_lifetime(&mut self, lifetime: Option<Lifetime>) {
        self.lifetime = lifetime;
        self.guarded.set_deadline(lifetime.map(|lifetime| lifetime.deadline.earliest));
        assert_eq!(self.guarded.deadline().is_some(), lifetime.is_some(), "only a value has a TTL");
    }
}
