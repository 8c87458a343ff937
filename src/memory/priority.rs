//! Lets one update of a key go ahead of the others, in all processes.
//!
//! A priority is an expiring reserved key that holds its update's name. Such a key is forgotten when it expires, so
//! there is no priority exactly if its version is 0, and a write can check that within its own commit. A priority has
//! no token and only delays writes that choose to check it. No outcome depends on it.

use std::time::Duration;

use uuid::Uuid;

use super::{Committed, Expiry, Put, RESERVED, Read, Store, StoreError, new_operation};

/// The namespace of the digests of keys. Never change it: running processes must agree on it.
const DIGEST_NAMESPACE: Uuid = Uuid::from_u128(0x8c0f_52d7_61b3_4a9e_b7c4_0e3a_d91f_27c6);

/// Follows [`RESERVED`] in the key of a priority. PostgreSQL's `redfence_commit` knows it too.
const FOLDER: &str = "priorities/";

pub(super) fn is_priority(key: &str) -> bool {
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
        let record =
            || format!("{RESERVED}{FOLDER}{}", Uuid::new_v5(&DIGEST_NAMESPACE, key.as_bytes()).simple());
        store.capabilities().transactions.then(|| Self { record: record() })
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
        let mut take = Put::set(&self.record, name).expecting(0).expiry(Expiry::After(length));
        loop {
            match store.commit(&[take, Put::check(key).yielding()], new_operation()).await? {
                Committed::Applied { .. } => return Ok(true),
                Committed::Conflict { version, value, .. } if value.as_deref() == Some(name) => {
                    take = take.expecting(version);
                }
                _ => return Ok(false),
            }
        }
    }

    /// Ends the priority if the update `name` has it.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn give_up(&self, store: &dyn Store, name: &[u8]) -> Result<(), StoreError> {
        if let Read::Value { value, version } = store.read(&self.record, None).await?
            && value == name
        {
            store.commit(&[self.end(version)], new_operation()).await?;
        }
        Ok(())
    }
}
