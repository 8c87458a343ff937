//! The rules between a session and the server that acts as one of its nodes.
//!
//! [`primary`] finds the server, [`handshake`] notices that it has restarted, and [`servers`] gives it one vote.
//! [`lane`] orders the requests, [`patience`] limits them, and [`replication`] decides when a write counts.

pub mod handshake;
pub mod lane;
pub mod patience;
pub mod primary;
pub mod replication;
pub mod servers;
pub mod settings;
