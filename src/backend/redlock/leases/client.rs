//! One lock client, and what its sessions share.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::{CancellationToken, DropGuard};

use super::drivers::Drivers;
use super::open_releases::OpenReleases;
use super::presence::Presence;
use super::restart_monitor::RestartMonitor;
use crate::backend::redlock::nodes::Cluster;
use crate::backend::redlock::recovery::Joins;
use crate::lease::{Capabilities, PendingReleases};
use crate::proto::Ttl;
use crate::proto::redlock::Config;
use crate::proto::wait::acquisition::Contention;
use crate::proto::wait::retry::Backoff;
use crate::sync::Mutex;

/// The lock on a quorum of Redis nodes. Its sessions can outlive it.
pub(crate) struct Redlock {
    _stops_joins: DropGuard,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) joins: Arc<Joins>,
    pub(crate) contention: Mutex<Contention>,
    pub(crate) restart_monitor: Arc<RestartMonitor>,
    pub(crate) presence: Arc<Presence>,
    pub(super) drivers: Arc<Drivers>,
    pub(super) releases: Arc<PendingReleases>,
    pub(super) open_releases: Arc<OpenReleases>,
}

impl Redlock {
    pub(crate) fn new(cluster: Cluster, drivers: Arc<Drivers>) -> Self {
        let cluster = Arc::new(cluster);
        let stop = CancellationToken::new();
        let joins = Joins::new(Arc::clone(&cluster), stop.clone());
        let restart_monitor = RestartMonitor::new(Arc::clone(&joins), Arc::clone(&drivers));
        Self {
            _stops_joins: stop.drop_guard(),
            presence: Presence::new(Arc::clone(&cluster)),
            cluster,
            joins,
            contention: Mutex::default(),
            restart_monitor,
            drivers,
            releases: Arc::default(),
            open_releases: Arc::default(),
        }
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        let min_ttl = self.cluster.settings.drift.min_ttl();
        Capabilities { fair: true, native_token: false, fixed_ttl: false, extend_by_owner: true, min_ttl }
    }

    /// The settings of a session that does not extend by itself.
    pub(super) fn config(&self, ttl: Ttl, release_rounds: u8) -> Config {
        let settings = &self.cluster.settings;
        Config {
            quorum: self.cluster.quorum,
            mode: settings.mode,
            ttl,
            drift: settings.drift,
            node_timeout: settings.node_timeout,
            extend: None,
            extend_slack: Duration::ZERO,
            release_backoff: Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) },
            release_rounds,
            mutants: settings.mutants,
        }
    }
}
