//! Connections to PostgreSQL, shared by the lock and by the store: connection strings, TLS, the choice
//! among hosts, the pool, and the classes of errors.

mod address;
mod encryption;
mod environment;
mod fault;
mod hosts;
mod login;
mod opening;
mod options;
#[allow(dead_code, reason = "the pool does not call it yet")]
mod overridden;
mod parameters;
mod passfile;
mod pool;

pub(crate) use fault::{ConnectError, classify, is_rollback};
pub(crate) use pool::{Connector, InUse, Pool, Session, checkout, pool};
