//! The lock protocol as a state machine: no network, no clock, no dice.
//!
//! ```text
//!  host                                   Session                                    host
//!  Input::Reply{node, round, reply}  ->   Acquiring -> Held -> Lost           ->   Output::Send{to, round, request}
//!  Input::Wake (the time has come)   ->        \        |       |             ->   Output::Event(Acquired, Lost, ..)
//!  Input::Extend, Input::Release     ->         `-> Releasing <-'  -> Done    ->   poll_timeout: wake me then
//! ```
//!
//! One [`session::Session`] is one attempt's life on one resource: ask every node, count, confirm
//! if need be, hold for a while, extend, release, and clear up after answers that come late.
//! [`rejoin::Rejoin`] gives a vote to nodes that are new, that restarted, or that lost their data. It
//! copies the held leases to them, and uses a [`join::Join`] for epochs and token counters.
//! [`queue::Campaign`] is the counterpart of a session where a server keeps a queue
//! (PostgreSQL, etcd, ZooKeeper). Hosts run them unchanged: the model checker, the simulation and the live
//! drivers (`src/backend/redlock/driver.rs`, `src/backend/queue/driver.rs`).
//!
//! **The rule for hosts.** After `handle`, do every `Output` in order, then ask `poll_timeout` for
//! the next wake-up. [`Session::operation`] says what a node executes for a request. Requests to one node are delivered in the order given, each after the one
//! before has been answered or given up.
//!
//! **What is absent here.** No IO, no clock, no randomness, and in a session no resource name and
//! no allocation but the output list: owner values, hints and the time come in as arguments. Time that runs backwards is
//! the host's to prevent.
//!
//! **Stability.** Items that were public in release 0.3.0 stay compatible. Items added later, including
//! new methods of existing types, are unstable: any release may change or remove them. The exception is
//! a type or function that `redfence` re-exports in its documented API, which is as stable as the rest
//! of that crate.
//!
//! This example acquires a lock on three in-memory nodes:
//!
//! ```
//! use std::time::Duration;
//!
//! use redfence_proto::mutant::Mutants;
//! use redfence_proto::node::{NodeState, perform};
//! use redfence_proto::rejoin::node::Node;
//! use redfence_proto::retry::Backoff;
//! use redfence_proto::session::{Config, Event, Mode};
//! use redfence_proto::{Drift, Input, Output, Owner, Quorum, Session, Timestamp, Ttl};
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
//!             Output::Send { to, round, request } => {
//!                 let operation = session.operation(&config, round, request);
//!                 for node in to.iter() {
//!                     let reply = perform(&mut nodes[node.index()], operation, config.mutants);
//!                     let reply = reply.expect("nothing is damaged");
//!                     session.handle(&config, now, Input::Reply { node, round, reply }, &mut outputs);
//!                 }
//!             }
//!             Output::Event(Event::Acquired { token: won, .. }) => token = won,
//!             Output::Event(_) => {}
//!         }
//!     }
//! }
//! assert_eq!(token.expect("all nodes are free").get(), 1);
//! ```

pub mod acquisition;
mod deprecated;
pub mod diagnosis;
mod display;
pub mod invariants;
pub mod join;
pub mod lua;
mod mark;
pub mod memory;
pub mod message;
pub mod mutant;
pub mod namespace;
pub mod node;
pub mod operation;
pub mod queue;
#[cfg_attr(
    not(test),
    deprecated(since = "0.4.0", note = "admits two holders in rare schedules; use `rejoin`")
)]
#[allow(deprecated)]
#[path = "deprecated/recovery/mod.rs"]
pub mod recovery;
pub mod rejoin;
#[cfg_attr(
    not(test),
    deprecated(since = "0.4.0", note = "admits two holders in rare schedules; use `Session::renew`")
)]
#[allow(deprecated)]
#[path = "deprecated/renewal.rs"]
pub mod renewal;
pub mod replication;
pub mod retry;
pub mod scripts;
pub mod semaphore;
pub mod session;
pub mod split;
pub mod symmetry;
pub mod tally;
pub mod time;
pub mod validity;
#[cfg_attr(not(test), deprecated(since = "0.4.0", note = "use `acquisition`"))]
#[allow(deprecated)]
#[path = "deprecated/waiting.rs"]
pub mod waiting;
pub mod waitlist;

pub use diagnosis::{Diagnosis, Refusals};
pub use join::Join;
pub use message::{FencingToken, Owner, Reply, Request, Stand};
pub use operation::Operation;
pub use session::{Event, Input, Output, Round, Session};
pub use symmetry::ByNode;
pub use tally::{NodeId, NodeSet, Quorum, Verdict};
pub use time::Timestamp;
pub use validity::{Drift, Ttl};
