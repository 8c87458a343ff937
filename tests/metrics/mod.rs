//! Real situations give the series that `docs/metrics.md` explains, and no others.

mod situations;
mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use redfence::DistributedLock;
use redfence::metrics::{ALL, Kind};
use redfence::node::EmbeddedCluster;
use redfence_testing::eventually;

const SOON: Duration = Duration::from_secs(20);

/// Everything that this thread measures: a test on a current-thread runtime sees its own numbers only.
struct Measured(PrometheusHandle);

/// A recorder that outlives the test, for the thread that uses it.
fn recorder() -> (&'static PrometheusRecorder, Measured) {
    let mut builder = PrometheusBuilder::new();
    for metric in ALL {
        if let Kind::Histogram(buckets) = metric.kind {
            let name = metrics_exporter_prometheus::Matcher::Full(metric.name.to_owned());
            builder = builder.set_buckets_for_metric(name, buckets).expect("buckets");
        }
    }
    let recorder = Box::leak(Box::new(builder.build_recorder()));
    let measured = Measured(recorder.handle());
    (recorder, measured)
}

impl Measured {
    /// Every series with its value; of a histogram the number of its values. Names without their
    /// beginning, and without the clocks of the nodes: these are asked when there is time.
    fn series(&self) -> BTreeMap<String, f64> {
        let text = self.0.render();
        let lines = text.lines().filter_map(|line| line.strip_prefix("redfence_"));
        let lines = lines.filter(|line| !line.starts_with("clock_skew") && !line.starts_with("build_info"));
        let whole =
            |name: &str| !name.contains("_bucket{") && !name.ends_with("_sum") && !name.contains("_sum{");
        let pairs = lines.filter_map(|line| line.rsplit_once(' ')).filter(|(name, _)| whole(name));
        pairs.map(|(name, value)| (name.replace("_count", ""), value.parse().expect("a number"))).collect()
    }

    /// Waits until there is this series, with this value at least.
    async fn reaches(&self, name: &str, value: f64) {
        eventually(SOON, || self.series().get(name).is_some_and(|now| *now >= value)).await;
    }

    /// Compares all series with those expected, one a line. `*` stands for any value: some requests
    /// are repeated.
    #[track_caller]
    fn assert(&self, expected: &str) {
        let measured = self.series();
        let expected: BTreeMap<_, _> =
            expected.lines().map(str::trim).filter_map(|line| line.rsplit_once(' ')).collect();
        let names = |series: &mut dyn Iterator<Item = &str>| series.map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(
            names(&mut measured.keys().map(String::as_str)),
            names(&mut expected.keys().copied()),
            "measured (left) and expected (right)"
        );
        for (name, value) in expected.iter().filter(|(_, value)| **value != "*") {
            assert_eq!(measured[*name], value.parse::<f64>().expect("a number"), "{name}");
        }
    }
}

/// Three nodes that have begun to vote, which nobody has measured.
async fn cluster() -> EmbeddedCluster {
    cluster_for(Duration::from_secs(10)).await
}

/// The same for locks of this TTL at most: a node that comes back waits for as long.
async fn cluster_for(ttl: Duration) -> EmbeddedCluster {
    let cluster = EmbeddedCluster::start(3).await.expect("three nodes on loopback");
    let locks = locks(&cluster);
    locks.lock("begin").ttl(ttl).timeout(SOON).acquire().await.expect("it is free").release().await;
    assert!(locks.drain(SOON).await);
    cluster
}

fn locks(cluster: &EmbeddedCluster) -> DistributedLock {
    let builder = DistributedLock::builder().nodes(cluster.urls()).node_timeout(SOON);
    builder.build().expect("a lock")
}
