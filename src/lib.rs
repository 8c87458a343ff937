//! A distributed lock with fencing tokens, and shared memory in which parallel agents lose no update.
//!
//! Here three agents each add 100 to a shared count. Each update takes the lock, and reads and writes with
//! its token. The program needs the Cargo features `embedded` and `memory`, and no server:
//!
//! ```
//! # #[cfg(not(all(feature = "embedded", feature = "memory")))]
//! # fn main() {}
//! # #[cfg(all(feature = "embedded", feature = "memory"))]
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use redfence::DistributedLock;
//! use redfence::memory::{InProcessStore, SharedMemory, Strategy, UpdateError};
//! use redfence::node::EmbeddedCluster;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let nodes = EmbeddedCluster::start(3).await?; // in production, your Redis servers
//!     let locks = DistributedLock::builder().nodes(nodes.urls()).build()?;
//!     let memory = SharedMemory::new(InProcessStore::default()).with_locks(locks);
//!     let count = memory.json::<u64>("count").strategy(Strategy::Locked);
//!
//!     let agent = async || {
//!         for _ in 0..100 {
//!             count.update(|n| n.unwrap_or(0) + 1).await?;
//!         }
//!         Ok::<_, UpdateError>(())
//!     };
//!     tokio::try_join!(agent(), agent(), agent())?;
//!
//!     let total = count.get().await?.unwrap_or(0);
//!     assert_eq!(total, 300);
//!     println!("{total}");
//!     Ok(())
//! }
//! # main()
//! # }
//! ```
//!
//! A lock is a lease: it expires after its time to live (TTL) unless the holder extends it. A holder, such
//! as an LLM agent, can be paused beyond its lease and then write. Each holder therefore also gets a
//! [`FencingToken`], which is larger than that of every earlier holder, and by which the store rejects the
//! late write. The lock runs on independent Redis nodes (Redlock), PostgreSQL, etcd or ZooKeeper.
//!
//! Most programs need two entry points:
//!
//! * [`locks.lock(name)`](DistributedLock::lock) requests a lock. Await it for a guard, or call
//!   [`run`](LockRequest::run) to run a future under the lock, which is cancelled if the lock is lost.
//! * `memory.json(key)`, in [`memory`], is a shared value with `get`, `set` and `update`.
//!
//! [`primitives`] has leader election, read-write locks, and the acquisition of several locks at once.
//!
//! The manual is the repository's folder `docs`. Its guides begin with `docs/guides/locks.md` and `docs/guides/memory.md`.
//!
//! # Guarantees
//!
//! These hold on independent Redis nodes, if all clients use one node list and restarts can be detected.
//! `docs/concepts/guarantees.md` lists all conditions, and `docs/backends.md` compares the deployments.
//!
//! * **Tokens are unique and increasing** while a majority keeps its data, regardless of clocks. A
//!   restarted node does not vote until it has rejoined. A copied server's original must be stopped before
//!   another node is moved or restarted.
//! * **A durable store that checks tokens loses no update.** It must check them on reads *and* on
//!   writes, as the stores in [`memory`] do.
//! * **Valid leases do not overlap** under the same conditions as for tokens, if no key is evicted or
//!   deleted, and clocks neither jump nor exceed the [drift allowance](LockBuilder::drift). The default of
//!   16% covers a node and a client together, so each clock must stay within 8.3% of the true rate.
//! * **The holder learns of a loss before its keys can expire**, through [`Lease::lost`],
//!   [`Lease::is_held`] or [`Lease::cancellation_token`].
//! * **Dropping a guard or a pending acquisition releases the lock** in the background.
//!
//! The protocol is a set of state machines in the crate `redfence-proto`, which the model checker runs
//! too. `proto/safety.md` states each rule, and `docs/limitations.md` explains what Redlock cannot do.
//!
//! # Features
//!
//! | Feature | Adds |
//! |---|---|
//! | `redis` (default) | the lock on Redis nodes: [`DistributedLock`], [`mod@lock`] |
//! | `tls` (default) | `rediss://` nodes, with `ring` |
//! | `ring` | ring as the rustls provider, if the program installs none |
//! | `tls-no-provider`, `postgres-no-provider` | `tls` and `postgres` without `ring`; the program installs a provider |
//! | `serde` | `Serialize` and `Deserialize` for [`FencingToken`]; `memory` enables it |
//! | `memory` | [`memory`]: shared values, with in-process and Redis stores |
//! | `files` | `redfence::files`: fenced updates of plain files, on Unix |
//! | `sqlite` | the SQLite store, with vector search |
//! | `postgres` | the PostgreSQL store, and locks in PostgreSQL: [`LockBuilder::postgres`] |
//! | `etcd`, `zookeeper` | locks on these services: [`LockBuilder::etcd`], [`LockBuilder::zookeeper`] |
//! | `embedded` | a Redis node inside the process, with or without a log on disk |
//! | `metrics` | `redfence::metrics`: measurements for any recorder of the `metrics` crate |

#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    reason = "a released type must be able to grow"
)]

#[cfg(doctest)]
mod manual;

/// Calls a function of `metrics`. Without that feature it expands to nothing.
#[cfg(feature = "redis")]
macro_rules! metered {
    ($($call:tt)+) => {
        #[cfg(feature = "metrics")]
        {
            crate::metrics::$($call)+;
        }
    };
}

#[cfg(feature = "redis")]
mod backend;
#[cfg(feature = "redis")]
pub mod credentials;
#[cfg(any(feature = "embedded", feature = "sqlite"))]
mod disk;
#[cfg(all(unix, feature = "files"))]
pub mod files;
#[cfg(feature = "redis")]
pub mod health;
#[cfg(any(feature = "memory", all(unix, feature = "files")))]
mod json_fields;
#[cfg(feature = "redis")]
mod lease;
#[cfg(feature = "redis")]
pub mod lock;
pub mod memory;
#[cfg(feature = "metrics")]
pub mod metrics;
#[cfg(feature = "redis")]
mod net;
#[cfg(feature = "embedded")]
pub mod node;
#[cfg(feature = "redis")]
pub mod primitives;
#[cfg(feature = "redis")]
mod shared_future;
#[cfg(feature = "redis")]
mod spans;
#[doc(hidden)]
pub mod sync;
#[doc(hidden)]
pub mod text;

#[cfg(feature = "redis")]
pub use lock::error::{AcquireError, ConfigError, ExtendError};
#[cfg(feature = "redis")]
pub use lock::report::Report;
#[cfg(feature = "redis")]
pub use lock::{
    BackendId, DistributedLock, Lease, LockBuilder, LockGuard, LockRequest, LostReason, Mode, ReleaseOutcome,
    ReleaseReport, RunError,
};
pub use redfence_proto::{Drift, FencingToken, NodeId, Owner, Quorum, Timestamp};

#[cfg(any(feature = "redis", feature = "embedded"))]
use redfence_proto as proto;

/// Asserts that the public types and futures can be sent between threads.
#[cfg(feature = "redis")]
const _: () = {
    const fn send_and_sync<T: Send + Sync + 'static>() {}
    const fn send<T: Send>(_: &T) {}
    send_and_sync::<DistributedLock>();
    send_and_sync::<LockBuilder>();
    send_and_sync::<LockRequest>();
    send_and_sync::<LockGuard>();
    send_and_sync::<Lease>();
    send_and_sync::<Report>();
    send_and_sync::<AcquireError>();
    send_and_sync::<ExtendError>();
    send_and_sync::<RunError>();

    #[expect(dead_code, reason = "only its types are checked")]
    fn futures(locks: &DistributedLock, guard: LockGuard) {
        send(&locks.acquire(""));
        send(&locks.run("", |_| async {}));
        send(&locks.inspect(""));
        send(&guard.extend(std::time::Duration::ZERO));
        send(&guard.lost());
        send(&guard.release());
    }
};
