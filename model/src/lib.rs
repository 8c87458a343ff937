//! A [stateright] model of the redfence lock, built on the state machines that the library ships.
//!
//! [`LockModel`] implements [`stateright::Model`]. A [`scenario`] supplies its bounds, its faults and
//! its named [properties](world::Property): `always` properties such as `mutual-exclusion`,
//! `token-order` and `no-lost-update`, and `sometimes` properties that guard against a vacuous pass.
//!
//! ```
//! use redfence_model::{LockModel, scenario, world::World};
//! use stateright::{Checker, Model};
//!
//! // Two nodes and two clients; a key may expire at any moment.
//! let scenario = scenario::find("v2-two-nodes").unwrap();
//! let checker = LockModel::<World<2, 2>>::of(&scenario).checker().spawn_dfs().join();
//! checker.assert_no_discovery("token-order");
//! checker.assert_properties();
//! assert_eq!(checker.unique_state_count(), 558);
//! ```
//!
//! stateright decides the headline claims in `tests/model/claims.rs`, and any scenario with
//! `explore check --checker stateright NAME`. The remaining tests and the web page use a faster
//! search over the same transitions, [`check`], which is tested against stateright.
//!
//! ```text
//! world      the shipped sessions, rejoins and reference nodes; connections, a resource, faults
//! check      the search: every state that a world can get into, each once
//! scenario   named worlds with what is expected of them
//! trace      one run as data: messages, validities, keys; a shortest one, or one chosen step by step
//! draw       a trace as a picture
//! tour       lessons: pinned schedules with captions, each beside its repair
//! registry   the scenarios of every model, behind one interface
//! failover   one replicated Redis whose replica is promoted (the shipped rule for WAIT): a stateright model
//! general    clients without any policy, around the same nodes
//! leadership candidates and an observer (the shipped machines of an election): a stateright model
//! queue      contenders in a queue of etcd or ZooKeeper (the shipped machine), and an abstract service
//! recovery   copied servers, catching up and progress (the shipped sessions and rejoins): a stateright model
//! rwlock     readers and writers on a gate and two slots (the shipped entry): a stateright model
//! semaphore  permits counted on each node, and permits as locks (the shipped survey): a stateright model
//! servers    a round while addresses are rerouted (the shipped rule of one vote): a stateright model
//! several    clients that each take two of three locks (the shipped chain): a stateright model
//! two_locks  holders of two locks around one key (the shipped fencing rule): a stateright model
//! update_queue  tasks that take turns to update one key (the shipped queue): a stateright model
//! updates    an update of shared memory (the shipped machine) under lost replies: a stateright model
//! waitlist   wait lists on the nodes (the shipped acquisition and list) under faults: a stateright model
//! writers    holders that are late, around the shipped reference of a guarded store
//! ```

pub mod check;
pub mod draw;
pub mod failover;
pub mod general;
pub mod leadership;
pub mod model;
pub mod queue;
pub mod recovery;
pub mod registry;
pub mod report;
pub mod rwlock;
pub mod scenario;
pub mod semaphore;
pub mod servers;
pub mod several;
pub mod tour;
pub mod trace;
pub mod two_locks;
pub mod update_queue;
pub mod updates;
pub mod waitlist;
pub mod walk;
pub mod world;
pub mod writers;

pub use model::LockModel;
