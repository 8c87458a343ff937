//! Redlock with fencing tokens, on a quorum of independent Redis nodes.
//!
//! The folders are layers, and each imports only those before it: `transport`, `wire`, `nodes`, `recovery`,
//! `leases`, `waiting`. `build` assembles them from the configuration.

mod build;
mod leases;
mod nodes;
mod recovery;
mod transport;
mod waiting;
mod wire;

use std::ops::Deref;
use std::sync::Arc;

use self::leases::Leases;
pub(crate) use self::leases::{Patience, Standing};
pub(crate) use self::nodes::Wish;
pub use self::recovery::JoinStep;
use self::waiting::contention::Contention;
pub(crate) use self::waiting::waitlist::Queued;
pub(crate) use self::wire::Precedence;
use super::config::BackendConfig;
pub use super::connector::{ByteStream, ConnectFuture, Connector};
use crate::lease::Capabilities;
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::ConfigError;

/// The lock on a quorum of Redis nodes.
#[derive(Debug)]
pub(crate) struct Redlock {
    leases: Arc<Leases>,
    pub(crate) contention: Contention,
}

impl Redlock {
    pub(crate) fn new(
        config: BackendConfig,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, ConfigError> {
        Ok(Self { leases: Leases::build(config, clock, entropy)?, contention: Contention::default() })
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        let min_ttl = self.cluster.settings.drift.min_ttl();
        Capabilities { fair: true, native_token: false, fixed_ttl: false, extend_by_owner: true, min_ttl }
    }
}

impl Deref for Redlock {
    type Target = Arc<Leases>;

    fn deref(&self) -> &Arc<Leases> {
        &self.leases
    }
}

impl Drop for Redlock {
    fn drop(&mut self) {
        self.joins.stop();
    }
}
