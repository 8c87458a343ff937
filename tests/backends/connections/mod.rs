//! The connection policy of `docs/connections.md`: every case on every back end and store.

mod cases;
mod client;
mod deployment;
mod resolver;
mod several_addresses;
mod slow_replies;
mod zookeeper;
