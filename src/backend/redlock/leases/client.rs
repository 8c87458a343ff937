//! What the sessions of one lock client share.

use std::sync::Arc;
use std::time::Duration;

use super::drivers::Drivers;
use super::watch::Watch;
use crate::backend::redlock::nodes::Cluster;
use crate::backend::redlock::recovery::Joins;
use crate::lease::Releases;
use crate::proto::Ttl;
use crate::proto::retry::Backoff;
use crate::proto::session::Config;

#[derive(Debug)]
pub(crate) struct Leases {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) joins: Arc<Joins>,
    pub(super) watch: Arc<Watch>,
    pub(super) drivers: Arc<Drivers>,
    pub(super) releases: Arc<Releases>,
}

impl Leases {
    pub(crate) fn new(cluster: Cluster, drivers: Arc<Drivers>) -> Arc<Self> {
        let cluster = Arc::new(cluster);
        let joins = Joins::new(Arc::clone(&cluster));
        let watch = Watch::new(Arc::clone(&joins), Arc::clone(&drivers));
        Arc::new(Self { cluster, joins, watch, drivers, releases: Arc::default() })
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
