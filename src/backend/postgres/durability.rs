//! The settings of a server that decide what its locks survive.

use super::request::Row;
use crate::lease::report::NodeError;
use crate::lease::risk::Risk;

/// Needs no privileges. A WAL sender with a database serves logical replication, and no standby.
pub(super) const SETTINGS: &str = "SELECT current_setting('server_version'), current_setting('fsync')::bool,
    current_setting('synchronous_commit'), current_setting('synchronous_standby_names') <> '',
    (SELECT count(*) FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) WHERE a.datid IS NULL)";

/// What the promotion of a standby does to the locks in PostgreSQL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PostgresReplication {
    /// No standby is connected or required.
    NoStandby,
    /// Commits wait for the standbys in `synchronous_standby_names`. One that confirmed them has every
    /// lock.
    Synchronous,
    /// Commits wait for no standby, so a promotion can lose locks.
    Asynchronous,
}

pub(super) struct Durability {
    pub(super) fsync: bool,
    pub(super) standbys: usize,
    pub(super) replication: PostgresReplication,
}

impl Durability {
    /// Reads the result of [`SETTINGS`].
    pub(super) fn read(settings: &Row) -> Result<Self, NodeError> {
        let standbys = settings.get(4)?;
        let replication = match standbys {
            _ if settings.is_true(3) && settings.text(2) != Some("local") => PostgresReplication::Synchronous,
            0 => PostgresReplication::NoStandby,
            _ => PostgresReplication::Asynchronous,
        };
        Ok(Self { fsync: settings.is_true(1), standbys, replication })
    }

    /// The risks of these settings, most severe first.
    pub(super) fn risks(&self) -> Vec<Risk> {
        let lacks_standby = self.replication == PostgresReplication::Synchronous && self.standbys == 0;
        let standby = lacks_standby.then(|| Risk {
            check: "standby",
            is_problem: true,
            what: "synchronous_standby_names is set, and no standby is connected".to_owned(),
            why: "every commit waits for a standby",
            next: "start the standby, or clear synchronous_standby_names",
        });
        let fsync = (!self.fsync).then(|| Risk {
            check: "fsync",
            is_problem: false,
            what: "fsync is off".to_owned(),
            why: "a power failure can lose locks that are still held, and can corrupt the database",
            next: "set fsync = on, unless the provider's storage replaces it; see docs/backends.md",
        });
        let replication = (self.replication == PostgresReplication::Asynchronous).then(|| Risk {
            check: "replication",
            is_problem: false,
            what: "replication is asynchronous".to_owned(),
            why: "a promoted standby can lack a lock that is still held, and grant it to a second holder",
            next: "set synchronous_standby_names, and synchronous_commit = on, or never promote that standby",
        });
        [standby, fsync, replication].into_iter().flatten().collect()
    }
}
