//! The smaller models, each around the shipped code for one subject. A model's scenarios are in its `scenarios.rs`.
//!
//! | Model | Subject |
//! |---|---|
//! | `embeddings` | Servers that repair the embeddings of a value |
//! | `failover` | One replicated Redis whose replica is promoted |
//! | `fallback` | Starved updates that queue for the locks of their keys |
//! | `files` | Writers that update one plain file |
//! | `leadership` | The candidates and an observer of a leader election |
//! | `offers` | A write that offers its lease to the next update at a server |
//! | `power_cut` | A shared server that defers syncs, and loses power |
//! | `priorities` | A slow update beside writers that never stop |
//! | `queue` | The lock queue of etcd and ZooKeeper |
//! | `read_versions` | Writes that state the version that they have read |
//! | `recovery` | Copied servers, catching up and progress |
//! | `rwlock` | Readers and writers on a gate and two slots |
//! | `semaphore` | Permits counted on each node, and permits as locks |
//! | `servers` | A round while addresses are rerouted |
//! | `several` | Clients that each take two of three locks |
//! | `store` | Every kind of writer on one key of a store |
//! | `store_tokens` | An alternative design, in which the store issues the tokens |
//! | `tasks` | The claims, attempts and reservations of a task |
//! | `two_locks` | Holders of two locks that write one key |
//! | `unread_writes` | The guarded write of a key that was not read |
//! | `update_queue` | Queued updates of one key |
//! | `updates` | An update of one or two keys under lost replies |
//! | `waitlist` | The nodes' wait lists under faults |

pub mod embeddings;
pub mod failover;
pub(crate) mod fallback;
pub mod files;
pub mod leadership;
pub(crate) mod offers;
pub(crate) mod power_cut;
mod primitives;
pub mod priorities;
pub mod queue;
pub(crate) mod read_versions;
pub mod recovery;
pub mod rwlock;
pub mod semaphore;
pub mod servers;
pub mod several;
pub mod store;
pub(crate) mod store_tokens;
pub mod tasks;
pub mod two_locks;
pub(crate) mod unread_writes;
pub mod update_queue;
pub(crate) mod updates;
pub mod waitlist;
