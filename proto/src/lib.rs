//! The protocols of `redfence`, as state machines without I/O, clocks or randomness.
//!
//! Applications should use the `redfence` crate. This one is for *hosts*: programs that supply the
//! network, the time and random values. The production drivers, the simulation and the model checker are
//! such hosts, and all run the same machines.
//!
//! Start at [`redlock::Session`], which is the lock.
//!
//! | Module | Decides |
//! |---|---|
//! | [`redlock`] | One attempt on Redis nodes: acquiring a lock and its token, holding, extending and releasing it |
//! | [`node`] | What each request does on a node, in Rust and in Lua |
//! | [`rejoin`] | How a new or restarted node receives the held leases and gets its vote |
//! | [`connection`] | Which server is a node, in which order it gets requests, and which of its replies count |
//! | [`wait`] | When a client that waits for a lock makes its next attempt |
//! | [`queue`] | One acquisition on PostgreSQL, etcd or ZooKeeper |
//! | [`primitives`] | Semaphores, read-write locks, several locks at once, and leader election |
//! | [`memory`] | Which reads and writes a store accepts, and the steps of an update of a key or a file |
//!
//! [`values`] has the types that they share, and [`mutant`] the wrong variants that the checks must catch.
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
//! 7. Tell an extension by owner value if another session is releasing its lease, with
//!    [`ReleaseUnderWay`](redlock::Input::ReleaseUnderWay).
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
//! use redfence_proto::wait::retry::Backoff;
//! use redfence_proto::redlock::{Config, Event, Mode};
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
//! This crate is internal to `redfence`, and may change in any release. Only the types that `redfence` re-exports are
//! stable.

pub mod connection;
mod display;
pub mod memory;
pub mod mutant;
pub mod node;
pub mod primitives;
pub mod queue;
pub mod redlock;
pub mod rejoin;
pub mod values;
pub mod wait;

pub use redlock::diagnosis::{Diagnosis, Refusals};
pub use redlock::{Event, Round};
pub use values::symmetry::ByNode;
pub use values::tally::{NodeId, NodeSet, Quorum, Verdict};
pub use values::time::Timestamp;
pub use values::validity::{Drift, Ttl};
pub use values::{FencingToken, Owner, Request, Vote};
