//! Each scenario produces the series that `docs/operations/monitoring.md` describes, and no others.

mod situations;
mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use redfence::DistributedLock;
use redfence::metrics::{ALL, Kind};
use redfence::node::EmbeddedCluster;
use redfence_testing::{SHORT_DEADLINE, eventually};

/// The metrics recorded on this thread. A test on a current-thread runtime sees only its own.
struct RecordedMetrics(PrometheusHandle);

/// Creates a recorder to install on the test's thread. It is leaked, so that it outlives the test.
fn recorder() -> (&'static PrometheusRecorder, RecordedMetrics) {
    let mut builder = PrometheusBuilder::new();
    for metric in ALL {
        if let Kind::Histogram(buckets) = metric.kind {
            let name = metrics_exporter_prometheus::Matcher::Full(metric.name.to_owned());
            builder = builder.set_buckets_for_metric(name, buckets).expect("buckets");
        }
    }
    let recorder = Box::leak(Box::new(builder.build_recorder()));
    let recorded = RecordedMetrics(recorder.handle());
    (recorder, recorded)
}

impl RecordedMetrics {
    /// Every series with its value, or its sample count for a histogram. Names lack the prefix `redfence_`.
    /// Omits `build_info`, and `clock_skew`, which is sampled in the background.
    fn series(&self) -> BTreeMap<String, f64> {
        let text = self.0.render();
        let lines = text.lines().filter_map(|line| line.strip_prefix("redfence_"));
        let lines = lines.filter(|line| !line.starts_with("clock_skew") && !line.starts_with("build_info"));
        let is_compared =
            |name: &str| !name.contains("_bucket{") && !name.ends_with("_sum") && !name.contains("_sum{");
        let pairs = lines.filter_map(|line| line.rsplit_once(' ')).filter(|(name, _)| is_compared(name));
        pairs.map(|(name, value)| (name.replace("_count", ""), value.parse().expect("a number"))).collect()
    }

    /// Waits until the series exists and has at least this value.
    async fn wait_for_value(&self, name: &str, value: f64) {
        eventually(SHORT_DEADLINE, || self.series().get(name).is_some_and(|current| *current >= value)).await;
    }

    /// Compares all series with `expected`, which has one per line. `*` matches any value, for counts that
    /// depend on retries.
    #[track_caller]
    fn assert(&self, expected: &str) {
        let recorded = self.series();
        let expected: BTreeMap<_, _> =
            expected.lines().map(str::trim).filter_map(|line| line.rsplit_once(' ')).collect();
        let names = |series: &mut dyn Iterator<Item = &str>| series.map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(
            names(&mut recorded.keys().map(String::as_str)),
            names(&mut expected.keys().copied()),
            "measured (left) and expected (right)"
        );
        for (name, value) in expected.iter().filter(|(_, value)| **value != "*") {
            assert_eq!(recorded[*name], value.parse::<f64>().expect("a number"), "{name}");
        }
    }
}

/// Starts and bootstraps three nodes. Call it before installing the recorder.
async fn cluster() -> EmbeddedCluster {
    cluster_with_ttl(Duration::from_secs(10)).await
}

/// Like [`cluster`], with `ttl` as the longest TTL that the nodes have recorded.
async fn cluster_with_ttl(ttl: Duration) -> EmbeddedCluster {
    let cluster = EmbeddedCluster::start(3).await.expect("three nodes on loopback");
    let locks = locks(&cluster);
    locks.lock("begin").ttl(ttl).timeout(SHORT_DEADLINE).acquire().await.expect("it is free").release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    cluster
}

fn locks(cluster: &EmbeddedCluster) -> DistributedLock {
    let builder = DistributedLock::builder().nodes(cluster.urls()).node_timeout(SHORT_DEADLINE);
    builder.build().expect("a lock")
}
