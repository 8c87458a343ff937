//! The metrics of the back ends with a queue.

use std::collections::BTreeSet;

use metrics_exporter_prometheus::PrometheusBuilder;

use crate::backends::inputs::InputRecorder;
use crate::backends::service::ServiceKind::{self, Etcd, Postgres, ZooKeeper};
use crate::backends::service::{NAME, Service, acquire, ms, release};
use crate::backends::support::{SHORT_DEADLINE, eventually, live};

/// It runs on one thread, so that its thread-local recorder sees no other test's metrics.
#[live(on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn a_hand_over_and_a_loss_are_measured(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let recorder = Box::leak(Box::new(PrometheusBuilder::new().build_recorder()));
    let handle = recorder.handle();
    let _recorder_guard = ::metrics::set_default_local_recorder(recorder);
    let (locks, (other, inputs)) = (service.locks(), InputRecorder::build_client(service.builder()));
    let guard = acquire(&locks).await;
    assert!(other.try_acquire(NAME).await.is_err());
    let waiting = tokio::spawn(async move { acquire(&other).await });
    inputs.wait_until_queued().await;
    release(guard).await;
    release(waiting.await.expect("no panic")).await;
    let lost = locks.lock(NAME).auto_extend(false).ttl(ms(2_000)).acquire().await.expect("free");
    lost.lost().await;
    let backend = format!("{{backend=\"{}\"", kind.name());
    let counts = || -> BTreeSet<String> {
        let text = handle.render();
        let lines = text.lines().filter(|line| line.starts_with("redfence_") && !line.contains("quantile"));
        lines.filter(|line| !line.contains("_sum")).map(|line| line.replace(&backend, "{")).collect()
    };
    let expected = [
        "redfence_acquire_duration_seconds_count{,outcome=\"acquired\"} 3",
        "redfence_acquire_duration_seconds_count{,outcome=\"contended\"} 1",
        "redfence_waiters{} 0",
        "redfence_handoff_duration_seconds_count{} 1",
        "redfence_hold_duration_seconds_count{,end=\"released\"} 2",
        "redfence_hold_duration_seconds_count{,end=\"lost\"} 1",
        "redfence_locks_lost_total{,reason=\"expired\"} 1",
        "redfence_locks_held{} 0",
    ];
    eventually(SHORT_DEADLINE, || expected.iter().all(|line| counts().contains(*line))).await;
    let counts = counts();
    assert!(
        counts
            .iter()
            .any(|line| line.starts_with("redfence_node_request_duration_seconds_count{,node=\"0\"}"))
    );
    assert!(
        counts.iter().all(|line| line.contains("{,") || line.contains("{}")),
        "another back end: {counts:?}"
    );
}
