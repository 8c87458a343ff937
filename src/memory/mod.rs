//! Memory that a lock's tokens and its own versions guard.
//!
//! A lock alone cannot protect what it is taken for: a holder may be paused for longer than its
//! lease, and a write may be late. So the memory takes part (`R9`): it remembers the largest
//! fencing token it was shown, on **reads and writes**, and refuses smaller ones; it counts
//! versions, so that a writer may say what its write was computed from; and it knows the writes it
//! has done by their operations, so that a write whose answer was lost can be sent again.
//!
//! `guarded`, `operation` and `fence` say what that means, and do no IO and read no clock. A
//! [`Store`] keeps such values: in this process, in SQLite, in Redis, in PostgreSQL, each saying
//! the same in its own language. [`SharedMemory`] reads, computes and writes for its user, under a
//! lock or by version; [`recipes`] are what agents do with that: budgets, task queues, fills.

#[cfg(feature = "memory")]
mod adapters;
#[cfg(feature = "memory")]
mod adaptive;
#[cfg(feature = "memory")]
mod batch;
#[cfg(feature = "memory")]
mod commit;
#[cfg(feature = "memory")]
pub mod conformance;
#[cfg(feature = "memory")]
pub mod dump;
#[cfg(feature = "memory")]
mod entry;
#[cfg(feature = "memory")]
mod fault;
#[cfg(feature = "memory")]
mod health;
#[cfg(feature = "memory")]
mod idempotency;
#[cfg(feature = "memory")]
mod in_process;
#[cfg(feature = "memory")]
mod key_range;
#[cfg(feature = "memory")]
mod operation;
#[cfg(feature = "memory")]
mod options;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "memory")]
pub mod recipes;
#[cfg(feature = "memory")]
mod redis;
#[cfg(feature = "memory")]
mod search;
#[cfg(feature = "memory")]
mod shared;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "memory")]
mod store;
#[cfg(feature = "memory")]
mod tables;
#[cfg(feature = "memory")]
mod upgrade;
#[cfg(feature = "memory")]
mod url;

pub use redfence_proto::memory::{BackendId, Fence, Guarded, Operation, REMEMBERED, Read, Written};

#[cfg(feature = "memory")]
pub use self::redis::RedisStore;
#[cfg(feature = "sqlite")]
pub use crate::deprecated::memory::*;
#[cfg(feature = "memory")]
pub use adaptive::AdaptiveRule;
#[cfg(feature = "memory")]
pub use commit::{Action, Committed, Embeddings, Expiry, MAX_EMBEDDINGS, Put};
#[cfg(feature = "memory")]
pub use entry::{Entry, Fetch};
#[cfg(feature = "memory")]
pub use health::{Capabilities, Finding, Severity};
#[cfg(feature = "memory")]
pub use idempotency::{Idempotency, KeyedWrite};
#[cfg(feature = "memory")]
pub use in_process::InProcessStore;
#[cfg(feature = "memory")]
pub use key_range::{RESERVED, is_reserved};
#[cfg(feature = "memory")]
pub use operation::new_operation;
#[cfg(feature = "memory")]
pub use options::StoreOptions;
#[cfg(feature = "postgres")]
pub use postgres::PostgresStore;
#[cfg(feature = "memory")]
pub use search::{Page, Query, filter::Filter, text::fold_text, text::searchable_text};
#[cfg(feature = "memory")]
pub use shared::{Edit, JsonValue, Revision, SharedMemory, Strategy, UpdateError, Updated};
#[cfg(feature = "sqlite")]
pub use sqlite::{MAX_NEIGHBOURS, Neighbour, SqliteStore};
#[cfg(feature = "memory")]
pub use store::{
    Change, MAX_DIMENSION, MAX_KEY_BYTES, MAX_VALUE_BYTES, Store, StoreError, checked_embedding, checked_key,
    checked_value,
};
#[cfg(feature = "memory")]
pub use url::StoreUrl;
