//! Bootstrap, rejoin and readiness. Only Redis nodes need them: other services restore their own members.

use super::Backend;
use super::redlock::{JoinStep, Wish};
use crate::lease::Inspection;
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeError, Report};
use crate::proto::join::JoinOutcome;
use crate::proto::rejoin::Survey;

/// A valid resource name, for probes that are about the nodes.
const PROBE: &str = "readiness";

impl Backend {
    pub(crate) async fn amend(&self, floor: u64, trust_restarts: bool) -> Result<Report, ConfigError> {
        Ok(self.redlock("a token floor")?.cluster.amend(floor, trust_restarts).await)
    }

    pub(crate) async fn join(
        &self,
        wish: Option<Wish>,
        step: impl FnMut(JoinStep),
    ) -> Result<(JoinOutcome, Report), ConfigError> {
        Ok(self.redlock("initializing or rejoining nodes")?.joins.by_hand(wish, step).await)
    }

    pub(crate) async fn monitor(&self) {
        if let Some(redlock) = self.as_redlock() {
            redlock.joins.monitor().await;
        }
    }

    pub(crate) async fn readiness(&self) -> Report<Result<Inspection, NodeError>> {
        let Some(redlock) = self.as_redlock() else { return self.inspect(PROBE).await };
        let seen = redlock.cluster.inspect(PROBE, true).await;
        let is_current = seen.count(|node| node.as_ref().is_ok_and(|node| node.older_format)) == 0;
        match is_current && redlock.joins.recover_if_due(seen.availability()).await {
            true => redlock.cluster.inspect(PROBE, true).await,
            false => seen,
        }
    }

    pub(crate) async fn finish_rejoin(&self) {
        if let Some(redlock) = self.as_redlock() {
            redlock.joins.drain().await;
            redlock.cluster.finish_conversion().await;
        }
    }

    /// The state of the nodes, where they can lose their votes.
    pub(crate) async fn survey_votes(&self) -> Option<Survey> {
        Some(self.as_redlock().filter(|redlock| redlock.cluster.layout.is_fenced)?.cluster.survey().await)
    }
}
