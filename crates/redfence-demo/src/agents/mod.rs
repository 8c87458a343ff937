//! `redfence agents`: several processes fill one document store; one is killed, one is frozen, and
//! no update is lost.
//!
//! Each agent claims a task from the queue, acquires the lock of its document, and reads the document with
//! the lock's token. After simulated work, it writes the text and the embedding under that token **and** the
//! version that it read. It then adds the document to its topic's list with an optimistic update. The demo
//! thus uses a lock where the work is expensive, and a version check where it is short.
//!
//! ```text
//! supervisor -> process     starts agents, kills one, freezes one, adds up what they report
//! worker -> channel         one agent; it reports to the supervisor and asks to write
//!        -> store           where tasks, documents and topics are
//! ```
//!
//! The other modules contain plain values, and import none of these.

pub mod channel;
pub mod corpus;
pub mod embedding;
pub mod error;
pub mod message;
pub mod pace;
mod process;
pub mod report;
pub mod store;
pub mod supervisor;
pub mod worker;
