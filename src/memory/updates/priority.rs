//! Lets one update of a key go ahead of the others, in all processes.
//!
//! A priority is an expiring reserved key that holds its update's name. Such a key is forgotten when it expires, so
//! there is no priority exactly if its version is 0, and a write can check that within its own commit. A priority has
//! no token and only delays writes that choose to check it. No outcome depends on it.
//!
//! A priority is stored under a digest, and a store cannot list its reservations. An expiring *notice* therefore
//! names each key that may be held, for the overview.

use std::time::Duration;

use redfence_proto::memory::priority::{Obstacle, delays_lock};
use uuid::Uuid;

use crate::lock::clock::Clock;
use crate::memory::{
    Committed, Entry, Expiry, Fetch, Put, RESERVED, Read, Store, StoreError, is_reserved, new_operation,
};

/// The namespace of the digests of keys. Never change it: running processes must agree on it.
const DIGEST_NAMESPACE: Uuid = Uuid::from_u128(0x8c0f_52d7_61b3_4a9e_b7c4_0e3a_d91f_27c6);

/// Follows [`RESERVED`] in the key of a priority. PostgreSQL's `redfence_commit` knows it too.
const FOLDER: &str = "priorities/";

/// Follow [`FOLDER`] in the keys of notices.
const PRIORITY_NOTICES: &str = "taken/";
const RESERVATION_NOTICES: &str = "reserved/";

/// How many notices of each kind are listed.
const MAX_NOTICES: usize = 1000;

/// The bounds of the pause between two reads of a priority that a locked update waits for.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

fn notice(kind: &str, key: &str) -> String {
    format!("{RESERVED}{FOLDER}{kind}{key}")
}

pub(in crate::memory) fn is_priority(key: &str) -> bool {
    key.strip_prefix(RESERVED).is_some_and(|rest| rest.starts_with(FOLDER))
}

/// For the HTTP and MCP servers: the priority of one key.
#[derive(Clone, Debug)]
pub struct Priority {
    record: String,
}

impl Priority {
    /// `None` if the store has no transactions, and so no priorities.
    pub fn of(store: &dyn Store, key: &str) -> Option<Self> {
        if !store.capabilities().transactions {
            return None;
        }
        let digest = Uuid::new_v5(&DIGEST_NAMESPACE, key.as_bytes()).simple();
        Some(Self { record: format!("{RESERVED}{FOLDER}{digest}") })
    }

    /// A put that conflicts while an update has the priority. The conflict's value is that update's name. Unlike
    /// other conflicts, it is not final, so it must never be reported: the write waits, or omits this put.
    pub fn check(&self) -> Put<'_> {
        Put::check(&self.record).expecting(0)
    }

    /// A put that ends the priority, which a conflict has shown to be at this version.
    pub fn end(&self, version: u64) -> Put<'_> {
        Put::forget(&self.record).expecting(version)
    }

    /// Gives the priority to the update `name`, unless another has it or a lock holder has reserved `key`.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn try_take(
        &self,
        store: &dyn Store,
        key: &str,
        name: &[u8],
        length: Duration,
    ) -> Result<bool, StoreError> {
        Ok(Self::take_all(store, &[key], name, length).await?.is_ok())
    }

    /// As [`try_take`](Self::try_take), for all of these distinct keys or none.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn take_all(
        store: &dyn Store,
        keys: &[&str],
        name: &[u8],
        length: Duration,
    ) -> Result<Result<(), Obstacle>, StoreError> {
        let Some(mut records) = Records::of(store, keys, name) else { return Ok(Ok(())) };
        let unreserved: Vec<_> = keys.iter().map(|key| Put::check(key).yielding()).collect();
        loop {
            match records.write(length, &unreserved).await? {
                Committed::Applied { .. } => return Ok(Ok(())),
                Committed::Reserved { .. } => return Ok(Err(Obstacle::Reservation)),
                // The priority is free or this update's own, so only the expected version was wrong.
                Committed::Conflict { version, value, .. }
                    if version == 0 || value.as_deref() == Some(name) =>
                {
                    records.read_own().await?;
                }
                _ => return Ok(Err(Obstacle::Update)),
            }
        }
    }

    /// Takes the priorities if all are free, even of reserved keys.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn take_early(
        store: &dyn Store,
        keys: &[&str],
        name: &[u8],
        length: Duration,
    ) -> Result<(), StoreError> {
        let Some(records) = Records::of(store, keys, name) else { return Ok(()) };
        records.write(length, &[]).await.map(drop)
    }

    /// Makes the priorities last for `length` from now. Returns false unless `name` has them all, and took them
    /// less than `max_hold` before their previous renewal.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn renew_all(
        store: &dyn Store,
        keys: &[&str],
        name: &[u8],
        length: Duration,
        max_hold: Duration,
    ) -> Result<bool, StoreError> {
        let Some(mut records) = Records::of(store, keys, name) else { return Ok(false) };
        let held = records.read_own().await?;
        let length = length.min(max_hold.saturating_sub(held));
        let has_all = !records.versions.contains(&0);
        if length.is_zero() || !has_all {
            return Ok(false);
        }
        Ok(matches!(records.write(length, &[]).await?, Committed::Applied { .. }))
    }

    /// Ends the priority if the update `name` has it.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn give_up(&self, store: &dyn Store, name: &[u8]) -> Result<(), StoreError> {
        Self::give_up_all(store, std::slice::from_ref(self), name).await
    }

    /// Ends those of the priorities that the update `name` has, in one commit.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn give_up_all(store: &dyn Store, priorities: &[Self], name: &[u8]) -> Result<(), StoreError> {
        loop {
            let mut ends = Vec::new();
            for priority in priorities {
                if let Some(holder) = priority.holder(store).await?
                    && holder.value == name
                {
                    ends.push(priority.end(holder.version));
                }
            }
            if ends.is_empty() {
                return Ok(());
            }
            let committed = store.commit(&ends, new_operation()).await?;
            // A renewal that was in flight causes a conflict.
            if !matches!(committed, Committed::Conflict { .. }) {
                return Ok(());
            }
        }
    }

    /// The record of the update that has the priority. Its value is that update's name.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn holder(&self, store: &dyn Store) -> Result<Option<Entry>, StoreError> {
        Ok(match store.fetch(&self.record, Fetch::default()).await? {
            Read::Value { value, .. } => Some(value),
            Read::Missing { .. } | Read::Fenced { .. } => None,
        })
    }

    /// Waits until the update that was `found` no longer has the priority, or the store fails. Returns false if `wait`
    /// has passed first.
    pub(in crate::memory) async fn wait_for(
        &self,
        store: &dyn Store,
        clock: &dyn Clock,
        found: &Entry,
        wait: Duration,
    ) -> bool {
        let begun = clock.now();
        let waited = || clock.now().since(begun);
        let left = || wait.saturating_sub(waited());
        let mut current = Some(found.value.clone());
        while delays_lock(&found.value, current.as_ref(), left()) {
            // Each pause is as long as the wait so far, so the pauses double up to their limit.
            let pause = waited().clamp(FIRST_PAUSE, MAX_PAUSE).min(left());
            clock.sleep(pause).await;
            current = match self.holder(store).await {
                Ok(Some(holder)) => Some(holder.value),
                Ok(None) | Err(_) => None,
            };
        }
        current.as_ref() != Some(&found.value)
    }

    /// Adds a key that a lock holder has reserved to [`noted_keys`](Self::noted_keys), if the store allows it.
    pub async fn note_reservation(store: &dyn Store, key: &str, length: Duration) {
        if store.capabilities().transactions && !is_reserved(key) {
            let notice = notice(RESERVATION_NOTICES, key);
            let _ =
                store.commit(&[Put::set(&notice, b"").expiry(Expiry::After(length))], new_operation()).await;
        }
    }

    /// The keys below `prefix` that may have a priority, and those that may be reserved.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn noted_keys(store: &dyn Store, prefix: &str) -> Result<[Vec<String>; 2], StoreError> {
        let mut noted = [Vec::new(), Vec::new()];
        for (keys, kind) in noted.iter_mut().zip([PRIORITY_NOTICES, RESERVATION_NOTICES]) {
            let folder = notice(kind, "");
            let notices = store.keys(&notice(kind, prefix), None, MAX_NOTICES).await?;
            keys.extend(notices.iter().filter_map(|notice| notice.strip_prefix(&folder)).map(str::to_owned));
        }
        Ok(noted)
    }
}

/// The priorities of one update's keys.
struct Records<'a> {
    store: &'a dyn Store,
    name: &'a [u8],
    priorities: Vec<Priority>,
    notices: Vec<String>,
    /// 0 unless the update is known to have that priority.
    versions: Vec<u64>,
}

impl<'a> Records<'a> {
    fn of(store: &'a dyn Store, keys: &[&str], name: &'a [u8]) -> Option<Self> {
        let priorities = keys.iter().map(|key| Priority::of(store, key)).collect::<Option<_>>()?;
        let notices = keys.iter().map(|key| notice(PRIORITY_NOTICES, key)).collect();
        Some(Self { store, name, priorities, notices, versions: vec![0; keys.len()] })
    }

    /// Reads the versions. Returns the time from the taking of the priorities to their latest renewal.
    async fn read_own(&mut self) -> Result<Duration, StoreError> {
        let mut held = Duration::ZERO;
        for (priority, version) in self.priorities.iter().zip(&mut self.versions) {
            match priority.holder(self.store).await? {
                Some(own) if own.value == self.name => {
                    *version = own.version;
                    if let Some(taken_at) = own.created_at
                        && let Some(renewed_at) = own.updated_at
                    {
                        held = held.max(renewed_at.duration_since(taken_at).unwrap_or_default());
                    }
                }
                _ => *version = 0,
            }
        }
        Ok(held)
    }

    async fn write(&self, length: Duration, checks: &[Put<'_>]) -> Result<Committed, StoreError> {
        let expiry = Expiry::After(length);
        let mut puts = Vec::new();
        for (priority, version) in self.priorities.iter().zip(&self.versions) {
            puts.push(Put::set(&priority.record, self.name).expecting(*version).expiry(expiry));
        }
        puts.extend(self.notices.iter().map(|notice| Put::set(notice, b"").expiry(expiry)));
        puts.extend_from_slice(checks);
        self.store.commit(&puts, new_operation()).await
    }
}
