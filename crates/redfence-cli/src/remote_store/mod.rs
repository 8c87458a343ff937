//! The store of a shared server, as commands and MCP agents use it.
//!
//! SQLite's write lock has no expiry, so a process that is suspended within a transaction would stop all
//! writers. Only the server therefore opens the file. MCP sessions stay in the agents' processes, where their
//! locks and claims outlive a restart of the server.
//!
//! A connection carries one request at a time, and each message is a line of JSON. Clients and servers of
//! different releases meet here, so messages may only gain variants and optional fields.

mod client;
mod embeddings;
mod error;
mod pool;
mod service;
#[cfg(test)]
mod tests;
mod wire;

pub(crate) use client::RemoteStore;
pub(crate) use embeddings::{embedder, register};
pub(crate) use service::StoreService;
pub(crate) use wire::EmbeddingsService;
