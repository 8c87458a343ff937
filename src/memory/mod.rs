//! Shared values that several processes can update without losing a write.
//!
//! Start with [`memory.json(key)`](SharedMemory::json). Its `update` reads the value, calls your function, writes the
//! result, and repeats that if another writer came first. It needs the Cargo feature `memory`.
//!
//! ```
//! # #[cfg(not(feature = "memory"))]
//! # fn main() {}
//! # #[cfg(feature = "memory")]
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use redfence::memory::{InProcessStore, SharedMemory};
//!
//! let memory = SharedMemory::new(InProcessStore::default());
//! let visits = memory.json::<u64>("visits");
//! visits.update(|count| count.unwrap_or(0) + 1).await?;
//! assert_eq!(visits.get().await?, Some(1));
//! # Ok(())
//! # }
//! ```
//!
//! A lock alone cannot protect data: its holder may be paused beyond its lease, and a write may be
//! delayed. A store therefore checks up to three things on each access:
//!
//! * **The fencing token.** The store records the largest token that it has seen, on **reads and
//!   writes**, and rejects smaller ones. It also rejects a holder's write if another writer has changed the
//!   value since that holder read it.
//! * **The version.** A write can require that the value has not changed since it was read.
//! * **The operation ID.** A write whose reply was lost can be resent, and is applied only once.
//!
//! # For programs
//!
//! The last column names the folder of the source, in `src/memory/`.
//!
//! | To | Use | Folder |
//! |---|---|---|
//! | Open a store | [`StoreUrl`] and [`StoreOptions`], or [`InProcessStore`], [`RedisStore`], `SqliteStore` and `PostgresStore` | `builtin` |
//! | Read, write, update or wait for a value | [`SharedMemory::json`], which returns a [`JsonValue`] | `updates` |
//! | Choose whether an update locks | [`Strategy`] | `updates` |
//! | Update several keys | [`SharedMemory::update_all`] | `updates` |
//! | Update bytes, or a value's expiry and embeddings | [`SharedMemory`], with [`Edit`], [`Revision`] and [`Expiry`] | `updates` |
//! | Handle a failure | [`UpdateError`] and [`StoreError`] | `updates`, `store` |
//! | List and search | [`Query`], [`Filter`], [`Page`] and [`Entry`] | `store` |
//! | Share tasks and budgets, or restore what was erased | [`recipes`] | `recipes` |
//! | Export and import | [`dump`] | `maintenance` |
//!
//! # For authors of stores
//!
//! You need these only to implement [`Store`], or to call a store without [`SharedMemory`]. Their source is in the
//! folder `store`, and the specification's in the protocol crate. [`conformance`] tests an implementation.
//!
//! | Subject | Names |
//! |---|---|
//! | The specification of one key | [`Guarded`], [`Fence`], [`BackendId`] |
//! | Reading and writing one key | [`Read`], [`Fetch`], [`Change`], [`Written`] |
//! | Writing several keys at once | [`Put`], [`Action`], [`Embeddings`], [`Committed`] |
//! | Resent writes | [`Operation`], [`new_operation`], [`REMEMBERED`], [`REMEMBERED_FOR`] |
//! | Validation | [`checked_key`], [`checked_value`], [`checked_embedding`], [`is_reserved`], [`RESERVED`] |
//! | Search | [`searchable_text`], [`fold_text`], [`VectorIndex`] |
//! | Reports on a store | [`Capabilities`], [`Finding`], [`Severity`] |

#[cfg(feature = "memory")]
mod builtin;
#[cfg(feature = "memory")]
pub mod conformance;
#[cfg(feature = "memory")]
mod maintenance;
#[cfg(feature = "memory")]
pub mod recipes;
#[cfg(feature = "memory")]
mod store;
#[cfg(feature = "memory")]
mod updates;

pub use redfence_proto::memory::{
    BackendId, Fence, Guarded, Operation, REMEMBERED, REMEMBERED_FOR, Read, Written,
};

#[cfg(feature = "memory")]
pub use builtin::in_process::InProcessStore;
#[cfg(feature = "memory")]
pub use builtin::options::StoreOptions;
#[cfg(feature = "postgres-no-provider")]
pub use builtin::postgres::PostgresStore;
#[cfg(feature = "memory")]
pub use builtin::redis::RedisStore;
#[cfg(feature = "sqlite")]
pub use builtin::sqlite::{MAX_NEIGHBOURS, Neighbour, SqliteStore};
#[cfg(feature = "memory")]
pub use builtin::url::StoreUrl;
#[cfg(feature = "memory")]
pub use maintenance::dump;
#[cfg(feature = "memory")]
#[doc(hidden)]
pub use maintenance::removed_keys;
#[cfg(feature = "memory")]
pub use store::Store;
#[cfg(feature = "memory")]
pub use store::change::Change;
#[cfg(feature = "memory")]
pub use store::commit::{Action, Committed, Embeddings, Expiry, MAX_EMBEDDINGS, Put};
#[cfg(feature = "memory")]
#[doc(hidden)]
pub use store::embedding_source::{EmbeddingSource, SourceState};
#[cfg(feature = "memory")]
pub use store::entry::{Entry, Fetch};
#[cfg(feature = "memory")]
pub use store::error::StoreError;
#[cfg(feature = "memory")]
pub use store::health::{Capabilities, Finding, Severity};
#[cfg(feature = "memory")]
pub use store::key_range::{RESERVED, is_reserved};
#[cfg(feature = "memory")]
pub use store::limits::{MAX_DIMENSION, MAX_KEY_BYTES, MAX_VALUE_BYTES};
#[cfg(feature = "memory")]
pub use store::operation::new_operation;
#[cfg(feature = "memory")]
pub use store::search::{
    Page, Query, filter::Filter, index::VectorIndex, text::fold_text, text::searchable_text,
};
#[cfg(feature = "memory")]
pub use store::validation::{checked_embedding, checked_key, checked_value};
#[cfg(feature = "memory")]
pub use updates::adaptive::AdaptiveRule;
#[cfg(feature = "memory")]
pub use updates::idempotency::{Idempotency, KeyedWrite};
#[cfg(feature = "memory")]
#[doc(hidden)]
pub use updates::priority::Priority;
#[cfg(feature = "memory")]
pub use updates::{
    Edit, JsonValue, Revision, SharedMemory, Strategy, UpdateAll, UpdateError, Updated, UpdatedAll,
};
