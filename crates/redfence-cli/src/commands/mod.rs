//! The small commands, one file each, and their shared helpers.

pub(crate) mod acquire;
pub(crate) mod break_lock;
mod experiment;
pub(crate) mod extend;
pub(crate) mod join;
pub(crate) mod list;
pub(crate) mod manual;
pub(crate) mod node;
mod outcome;
mod readers;
pub(crate) mod ready;
pub(crate) mod release;
mod semaphore_status;
pub(crate) mod simulate;
pub(crate) mod status;
pub(crate) mod sweep;
pub(crate) mod tour;
pub(crate) mod watch;
