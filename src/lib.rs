//! A distributed lock on 3 or 5 independent Redis nodes (Redlock), on etcd, on ZooKeeper, or in PostgreSQL.
//!
//! Every holder gets a [`FencingToken`] that grows with each new holder. A store that checks the
//! token on reads and writes loses no update, even when a holder is paused beyond its lease. The
//! protocol of the Redis nodes is a pure state machine in the crate `redfence-proto`: the code that
//! a model checker has searched is the code that runs here.
//!
//! ```no_run
//! use std::time::Duration;
//! use redfence::DistributedLock;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let locks = DistributedLock::builder()
//!     .nodes(["redis://10.0.0.1:6379", "redis://10.0.0.2:6379", "redis://10.0.0.3:6379"])
//!     .ttl(Duration::from_secs(10))
//!     .build()?;
//!
//! // Waits up to 5 s, extends the lock while the work runs, stops the work if the lock is lost.
//! locks.run_timeout("invoices/42", Duration::from_secs(5), |lease| async move {
//!     let token = lease.token();      // pass it to every read and write of what the lock protects
//!     // .. the work ..
//!     drop(token);
//! }).await?;
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! These hold on independent Redis nodes; `docs/deployments.md` covers the other deployments.
//!
//! * **Tokens are unique and increasing** while a majority keeps its data, whatever the clocks do. A
//!   node that restarted does not vote until it has rejoined.
//! * **A store that checks tokens loses no update.** It must check them on reads *and* on writes:
//!   [`memory`] has such stores.
//! * **Two holders do not overlap** while a majority keeps its data, no key is evicted, and clocks
//!   stay within [`LockBuilder::drift`]. Use the token for what must not be lost.
//! * **The holder learns of a loss before its keys can expire**, by [`Lease::lost`],
//!   [`Lease::is_held`] or [`Lease::cancellation_token`].
//! * **Dropping a guard or an acquisition releases the lock** in the background.
//!
//! `docs/safety.md` in the repository states each rule with its code and its scenarios.
//! `docs/limitations.md` lists what Redlock cannot do.
//!
//! # Features
//!
//! | feature | adds |
//! |---|---|
//! | `redis` (default) | the lock on Redis nodes: [`DistributedLock`], [`mod@lock`] |
//! | `tls` (default) | `rediss://` nodes |
//! | `memory` | [`memory`]: values that several writers update, in the process and in Redis |
//! | `sqlite` | a store of [`memory`] in SQLite, with embeddings |
//! | `postgres` | a store of [`memory`] in PostgreSQL, and locks there: [`LockBuilder::postgres`] |
//! | `etcd`, `zookeeper` | locks on these services: [`LockBuilder::etcd`], [`LockBuilder::zookeeper`] |
//! | `embedded` | a Redis node inside the process, for tests and trials |
//! | `metrics` | `redfence::metrics`: what locks and memory measure, for any recorder of the crate `metrics` |

#![cfg_attr(docsrs, feature(doc_cfg))]

// The program in the README compiles.
#[cfg(all(doctest, feature = "sqlite"))]
#[doc = include_str!("../README.md")]
struct Readme;

// So does the one in the guide for agents.
#[cfg(all(doctest, feature = "memory"))]
#[doc = include_str!("../docs/agents.md")]
struct AgentsGuide;

#[cfg(all(doctest, feature = "memory"))]
#[doc = include_str!("../docs/locks.md")]
struct LocksGuide;

#[cfg(all(doctest, feature = "redis"))]
#[doc = include_str!("../docs/waiting.md")]
struct WaitingGuide;

/// Tells `metrics` what has happened. Without that feature it is nothing at all.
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
mod deprecated;
#[cfg(feature = "redis")]
mod lease;
#[cfg(feature = "redis")]
pub mod lock;
pub mod memory;
#[cfg(feature = "metrics")]
pub mod metrics;
#[cfg(feature = "embedded")]
pub mod node;
#[cfg(feature = "redis")]
mod spans;
#[doc(hidden)]
pub mod text;

pub use deprecated::root::*;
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

/// The protocol: one name for it in every room. Public because release 0.1.0 had this path.
#[doc(hidden)]
pub use redfence_proto as proto;

/// What a user moves between tasks and threads stays movable.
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
