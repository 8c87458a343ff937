//! Bootstrap, rejoin and readiness. Only Redis nodes need them: other services restore their own members.

use super::redlock::{JoinOptions, JoinStep};
use super::{Backend, WriteCheck};
use crate::lease::Inspection;
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeError, Report};
use crate::proto::NodeSet;
use crate::proto::rejoin::{JoinOutcome, Survey};

/// A valid lock name, for probes of the nodes themselves.
const PROBE: &str = "readiness";

impl Backend {
    pub(crate) async fn amend(&self, floor: u64, trust_restarts: bool) -> Result<Report, ConfigError> {
        Ok(self.redlock("a token floor")?.cluster.amend(floor, trust_restarts).await)
    }

    pub(crate) async fn join(
        &self,
        join_options: Option<JoinOptions>,
        step: impl FnMut(JoinStep),
    ) -> Result<(JoinOutcome, Report, NodeSet), ConfigError> {
        Ok(self.redlock("initializing or rejoining nodes")?.joins.run_manually(join_options, step).await)
    }

    /// While the result lives, a roll call finds this client.
    pub(crate) fn presence(&self) -> Option<Box<dyn Send + Sync>> {
        Some(Box::new(self.as_redlock()?.presence.add()))
    }

    pub(crate) async fn monitor(&self) {
        if let Some(redlock) = self.as_redlock() {
            redlock.restart_monitor.watch().await;
        }
    }

    pub(crate) async fn readiness(&self, check: WriteCheck) -> Report<Result<Inspection, NodeError>> {
        let seen = self.inspect_for_writing(PROBE, check).await;
        let Some(redlock) = self.as_redlock() else { return seen };
        let is_older =
            |node: &Result<Inspection, _>| matches!(node, Ok(Inspection { older_format: true, .. }));
        let seen = match seen.count(is_older) == 0 && redlock.joins.recover_if_due(seen.availability()).await
        {
            true => self.inspect_for_writing(PROBE, check).await,
            false => seen,
        };
        #[cfg(feature = "metrics")]
        for node in &seen {
            redlock
                .cluster
                .votes
                .note(node.node, node.answer.as_ref().is_ok_and(|node| node.rejoin_in.is_none()));
        }
        seen
    }

    pub(crate) async fn finish_rejoin(&self) {
        if let Some(redlock) = self.as_redlock() {
            redlock.joins.drain().await;
            redlock.cluster.finish_conversion().await;
        }
    }

    /// Probes the nodes' voting state. `None` in classic mode and on other back ends, where no vote can be
    /// lost.
    pub(crate) async fn survey_votes(&self) -> Option<Survey> {
        Some(self.as_redlock().filter(|redlock| redlock.cluster.layout.is_fenced)?.cluster.survey().await)
    }
}
