//! Reads the settings of a group's Sentinels, for diagnostic tools.

use std::time::Duration;

use futures_util::future::join_all;
use redis::ConnectionAddr;

use super::group::Group;
use super::sentinel::primary_state;
use crate::lease::Topology;
use crate::lease::report::NodeError;

/// One Sentinel of a node: [`Admin::sentinels`](crate::lock::Admin::sentinels).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SentinelReport {
    /// Its address in the URL.
    pub address: String,
    /// Its `down-after-milliseconds` for the primary, or why it gave no answer.
    pub down_after: Result<Duration, NodeError>,
}

impl SentinelReport {
    pub(crate) async fn of(group: &Group, timeout: Duration) -> Vec<Self> {
        let down_after = async |sentinel: &ConnectionAddr| {
            let timed_out = |_| NodeError::NoAnswer(format!("timed out after {timeout:?}"));
            let (_, state) = group
                .access
                .network
                .setup
                .timeout(timeout, primary_state(&group.connections, sentinel))
                .await
                .map_err(timed_out)??;
            let millis = state.get("down-after-milliseconds").and_then(|millis| millis.parse().ok());
            millis.map(Duration::from_millis).ok_or_else(|| NodeError::Other("unexpected reply".to_owned()))
        };
        if group.target.topology != Topology::Sentinel {
            return Vec::new();
        }
        let mut reports = Vec::new();
        for seed in &group.target.seeds {
            let answer = down_after(seed.addr());
            reports.push(async move { Self { address: seed.addr().to_string(), down_after: answer.await } });
        }
        join_all(reports).await
    }
}
