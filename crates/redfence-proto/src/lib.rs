//! The protocols of `redfence`, as state machines without I/O, clocks or randomness.
//!
//! Applications should use the `redfence` crate. This one is for *hosts*: programs that supply the
//! network, the time and random values. The production drivers, the simulation and the model checker are
//! such hosts, and all run the same machines.
//!
//! | Machine | Decides |
//! |---|---|
//! | [`redlock::Session`] | One attempt on Redis nodes: acquiring, holding, extending and releasing a lock |
//! | [`rejoin::Rejoin`] | How a new or restarted node receives the held leases and gets its vote |
//! | [`attempt::Retries`] | Whether a failed attempt is repeated before its caller learns of it |
//! | [`servers::Servers`] | For which node a server counts, if several addresses reach it |
//! | [`queue::Campaign`] | One acquisition on PostgreSQL, etcd or ZooKeeper |
//! | [`acquisition::Acquisition`] | When a client that waits for a lock makes its next attempt |
//! | [`several::Chain`] | The acquisition of several locks at once |
//! | [`rwlock::Entry`] | How a client becomes a reader or the writer of a read-write lock |
//! | [`leadership::Candidacy`] | When a candidate in an election starts and ends its terms |
//! | [`memory::update::Update`] | The reads, writes and retries of one update of shared memory |
//!
//! # Driving a session
//!
//! ```text
//!  Input                              Session                         Output
//!  Reply{node, round, reply}   ->     Acquiring -> Held -> Lost   ->  Send{to, round, operation}
//!  Wake                        ->         |         |       |     ->  Event(Acquired, Lost, ..)
//!  Extend, Release             ->         `---> Releasing <-' -> Done
//! ```
//!
//! A host must follow these rules:
//!
//! 1. Pass each reply, timer and call to [`handle`](redlock::Session::handle), with a time that never decreases.
//! 2. Perform every [`Output`](redlock::Output) in order.
//! 3. Send a request to a node only after the previous one has been answered or abandoned. A release may
//!    be sent earlier if it follows that request on the same connection.
//! 4. Deliver the remaining requests even after the session is done.
//! 5. After each input, call [`poll_timeout`](redlock::Session::poll_timeout), and pass `Wake` at that time.
//! 6. Report a request that was sent twice with [`Resent`](redlock::Input::Resent), a vote that must not count
//!    with [`Voided`](redlock::Input::Voided), and a new epoch with [`NewEpoch`](redlock::Input::NewEpoch).
//!
//! A session allocates only in the output list, and does not know the name of its lock.
//!
//! This example acquires a lock on three in-memory nodes:
//!
//! ```
//! use std::time::Duration;
//!
//! use redfence_proto::mutant::Mutants;
//! use redfence_proto::node::{NodeState, apply};
//! use redfence_proto::redlock::{Input, Output, Session};
//! use redfence_proto::rejoin::node::Node;
//! use redfence_proto::retry::Backoff;
//! use redfence_proto::session::{Config, Event, Mode};
//! use redfence_proto::{Drift, Owner, Quorum, Timestamp, Ttl};
//!
//! let config = Config {
//!     quorum: Quorum::of(3),
//!     mode: Mode::Fenced,
//!     ttl: Ttl::from_millis(10_000).expect("a TTL"),
//!     drift: Drift::default(),
//!     node_timeout: Duration::from_millis(500),
//!     extend: None,
//!     extend_slack: Duration::ZERO,
//!     release_backoff: Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) },
//!     release_rounds: 12,
//!     mutants: Mutants::NONE,
//! };
//! let mut nodes = vec![Node::new(NodeState::member(1, 0)); 3];
//! let now = Timestamp::from_millis(0);
//!
//! // The host generates the owner value and executes the session's requests.
//! let mut outputs = Vec::new();
//! let mut session = Session::<3>::new(&config, Owner::from_bits(7), 0, now, &mut outputs);
//! let mut token = None;
//! while !outputs.is_empty() {
//!     for output in std::mem::take(&mut outputs) {
//!         match output {
//!             Output::Send { to, round, operation } => {
//!                 for node in to.iter() {
//!                     let reply = apply(&mut nodes[node.index()], operation, config.mutants);
//!                     let reply = reply.expect("nothing is damaged");
//!                     session.handle(&config, now, Input::Reply { node, round, reply }, &mut outputs);
//!                 }
//!             }
//!             Output::Event(Event::Acquired { token: won, .. }) => token = won,
//!             _ => {}
//!         }
//!     }
//! }
//! assert_eq!(token.expect("all nodes are free").get(), 1);
//! ```
//!
//! # Stability
//!
//! Every released item stays compatible, except those of the feature `mutants`, which exists for tests.

#![warn(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    reason = "a released type must be able to grow"
)]

pub mod acquisition;
pub mod attempt;
#[cfg_attr(not(test), deprecated(since = "0.6.0", note = "use `redlock::batch`"))]
#[allow(deprecated, clippy::exhaustive_enums, clippy::exhaustive_structs)]
#[path = "deprecated/batch.rs"]
pub mod batch;
pub mod conversion;
mod deprecated;
pub mod diagnosis;
mod display;
pub mod election;
pub mod file;
pub mod handshake;
pub mod invariants;
pub mod join;
pub mod lane;
pub mod leadership;
pub mod lua;
mod mark;
pub mod memory;
pub mod message;
pub mod mutant;
pub mod namespace;
pub mod node;
pub mod operation;
pub mod patience;
pub mod queue;
#[cfg_attr(
    not(test),
    deprecated(since = "0.4.0", note = "admits two holders in rare schedules; use `rejoin`")
)]
#[allow(deprecated, clippy::exhaustive_enums, clippy::exhaustive_structs)]
#[path = "deprecated/recovery/mod.rs"]
pub mod recovery;
pub mod redlock;
pub mod rejoin;
#[cfg_attr(
    not(test),
    deprecated(
        since = "0.4.0",
        note = "admits two holders in rare schedules; use `redlock::Session::renew`"
    )
)]
#[allow(deprecated, clippy::exhaustive_enums, clippy::exhaustive_structs)]
#[path = "deprecated/renewal.rs"]
pub mod renewal;
pub mod replication;
pub mod retry;
pub mod role;
pub mod rwlock;
pub mod scripts;
pub mod semaphore;
pub mod servers;
pub mod session;
pub mod several;
pub mod split;
pub mod symmetry;
pub mod tally;
pub mod time;
mod tombstone;
pub mod validity;
#[cfg_attr(not(test), deprecated(since = "0.4.0", note = "use `acquisition`"))]
#[allow(deprecated, clippy::exhaustive_enums, clippy::exhaustive_structs)]
#[path = "deprecated/waiting.rs"]
pub mod waiting;
pub mod waitlist;

#[allow(deprecated)]
pub use deprecated::{
    message::{Operation, Reply},
    session::{Input, Output, Session},
};
pub use diagnosis::{Diagnosis, Refusals};
#[allow(deprecated)]
pub use join::Join;
pub use message::{FencingToken, Owner, Request, Stand};
pub use session::{Event, Round};
pub use symmetry::ByNode;
pub use tally::{NodeId, NodeSet, Quorum, Verdict};
pub use time::Timestamp;
pub use validity::{Drift, Ttl};
