//! The requests of a history and their replies, and how a store is asked.

use std::time::{Duration, UNIX_EPOCH};

use redfence::memory::{Committed, Expiry, Fence, Fetch, Operation, Put, Read, Store};
use redfence_proto::memory::fencing::{LockToken, Reading};

use crate::case::{StoreResult, fence};

/// A request for one key. Times are in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Request {
    Read { token: Option<LockToken<'static>>, reading: Reading },
    Write(Write),
    Touch,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Write {
    /// The operation ID, which is also the value.
    pub(super) id: u64,
    pub(super) removes: bool,
    pub(super) token: Option<LockToken<'static>>,
    pub(super) expected: Option<u64>,
    pub(super) yields: bool,
    pub(super) ttl: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    Value {
        value: u64,
        version: u64,
        deadline: Option<i64>,
    },
    Missing {
        version: u64,
    },
    /// A renewal that was not fenced. Its caller discards the value.
    Renewed,
    Applied {
        version: u64,
        replayed: bool,
    },
    Conflict {
        value: Option<u64>,
        version: u64,
    },
    Fenced {
        seen: u64,
    },
    Reserved,
    Touched,
}

impl Request {
    pub(super) const UNFENCED_READ: Self = Self::Read { token: None, reading: Reading::Plain };

    pub(super) const fn token(self) -> Option<LockToken<'static>> {
        match self {
            Self::Read { token, .. } | Self::Write(Write { token, .. }) => token,
            Self::Touch => None,
        }
    }

    pub(super) async fn send(self, store: &dyn Store, key: &str) -> StoreResult<Reply> {
        let fence = self.token().map(to_fence);
        match self {
            Self::Read { reading, .. } => read(store, key, fence.as_ref(), reading).await,
            Self::Write(request) => write(store, key, fence.as_ref(), request).await,
            Self::Touch => store.touch(&[key]).await.map(|()| Reply::Touched),
        }
    }
}

async fn read(store: &dyn Store, key: &str, fence: Option<&Fence>, reading: Reading) -> StoreResult<Reply> {
    let mut options = match reading {
        Reading::Plain => Fetch::default(),
        Reading::Reserving(span) => Fetch::default().reserving(duration(span)),
        Reading::Renewing(span) => Fetch::default().renewing(duration(span)),
    };
    options.fence = fence;
    Ok(match store.fetch(key, options).await? {
        Read::Fenced { seen } => Reply::Fenced { seen: seen.get() },
        _ if options.renew => Reply::Renewed,
        Read::Missing { version } => Reply::Missing { version },
        Read::Value { value: entry, version } => {
            let deadline = entry.expires_at.map(|time| time.duration_since(UNIX_EPOCH).expect("after 1970"));
            let deadline = deadline.map(|since| since.as_micros() as i64);
            Reply::Value { value: decode(&entry.value), version, deadline }
        }
    })
}

async fn write(store: &dyn Store, key: &str, fence: Option<&Fence>, write: Write) -> StoreResult<Reply> {
    let value = write.id.to_be_bytes();
    let mut put = if write.removes { Put::remove(key) } else { Put::set(key, &value) };
    put.fence = fence;
    put.expected = write.expected;
    put.yields = write.yields;
    put.expiry = write.ttl.map_or(Expiry::Never, |ttl| Expiry::After(duration(ttl)));
    Ok(match store.commit(&[put], Operation(write.id.into())).await? {
        Committed::Applied { versions, replayed, .. } => Reply::Applied { version: versions[0], replayed },
        Committed::Conflict { value, version, .. } => {
            Reply::Conflict { value: value.as_deref().map(decode), version }
        }
        Committed::Fenced { seen, .. } => Reply::Fenced { seen: seen.get() },
        Committed::Reserved { .. } => Reply::Reserved,
    })
}

fn to_fence(token: LockToken<'_>) -> Fence {
    let unnamed = fence(token.token.get());
    if token.lock.is_empty() { unnamed } else { unnamed.for_lock(token.lock) }
}

fn decode(value: &[u8]) -> u64 {
    u64::from_be_bytes(value.try_into().expect("a value that a client wrote"))
}

pub(super) const fn duration(micros: i64) -> Duration {
    Duration::from_micros(micros.cast_unsigned())
}
