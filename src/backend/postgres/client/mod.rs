//! Connections to PostgreSQL, shared by the lock and by the store: URLs, TLS, the choice among
//! hosts, the pool, and the classes of errors.

mod address;
mod fault;
mod hosts;
mod pool;

pub(crate) use fault::{ConnectError, classify, is_rollback};
pub(crate) use pool::{Connector, InUse, Pool, Session, pool};
