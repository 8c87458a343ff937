//! Replaying the recorded inputs of real acquisitions reproduces their outputs. This shows that the driver
//! runs the state machine that the model checks.

use std::sync::Arc;

use redfence::lock::recorder::{QueueStep, Recorder, SessionStep};
use redfence_proto::Owner;

use crate::backends::service::ServiceKind::{self, Etcd, Postgres, ZooKeeper};
use crate::backends::service::{NAME, ProxiedService, ms, print_measurement};
use crate::backends::support::{DEADLINE, QueuedAcquisitionReplay, SHORT_DEADLINE, live};

#[derive(Debug, Default)]
struct ReplayRecorder(QueuedAcquisitionReplay);

impl Recorder for ReplayRecorder {
    fn record_session(&self, _: Owner, step: SessionStep<'_>) {
        panic!("no session of Redis nodes: {step:?}");
    }

    fn record_queue(&self, owner: Owner, step: QueueStep<'_>) {
        match step {
            QueueStep::Start { config, now, .. } => self.0.start(owner, config, now),
            QueueStep::Input { now, input } => self.0.input(owner, now, input),
            QueueStep::Outputs(outputs) => self.0.outputs(owner, outputs),
        }
    }
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn replayed_acquisitions_produce_the_recorded_outputs(kind: ServiceKind) {
    const WORKERS: usize = 3;
    const HOLDS_PER_WORKER: usize = 5;
    let proxied = ProxiedService::start(kind);
    let replay = Arc::new(ReplayRecorder::default());
    let ttl = ms(2_000);
    let work = |_| {
        let recorder: Arc<dyn Recorder> = Arc::clone(&replay) as _;
        let locks = proxied.builder().recorder(recorder).build().expect("a lock");
        async move {
            let mut done = 0;
            while done < HOLDS_PER_WORKER {
                // A queue entry may be lost during a partition.
                let request = locks.lock(NAME).ttl(ttl).timeout(SHORT_DEADLINE).auto_extend(true);
                let Ok(guard) = request.acquire().await else { continue };
                guard.extend(ttl).await.ok();
                guard.release().await;
                done += 1;
            }
            locks.drain(SHORT_DEADLINE).await
        }
    };
    let workers: Vec<_> = (0..WORKERS).map(|index| tokio::spawn(work(index))).collect();
    for _ in 0..3 {
        proxied.proxy.cut();
        tokio::time::sleep(ms(100)).await;
        proxied.proxy.pass();
        tokio::time::sleep(ms(100)).await;
    }
    for worker in workers {
        assert!(tokio::time::timeout(DEADLINE, worker).await.expect("in time").expect("no panic"));
    }
    let (acquisitions, inputs) = replay.0.conclude();
    print_measurement("recorded", kind, "campaigns and inputs run again", (acquisitions, inputs));
    assert!(
        acquisitions >= WORKERS * HOLDS_PER_WORKER && inputs > acquisitions * 2,
        "{acquisitions} {inputs}"
    );
}
