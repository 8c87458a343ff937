//! Replaying the recorded inputs of real attempts reproduces their outputs. This shows that the driver runs
//! the state machine that the model checks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use redfence::lock::recorder::{Recorder, SessionStep};
use redfence_proto::Owner;
use redfence_proto::redlock::{Config, Output, Session};

use crate::live::setup::{LONG_TTL, NAME, ProxiedNodes, bootstrap, ms, print_measurement};
use crate::live::support::{DEADLINE, live};

/// Replays every attempt while it is being recorded.
#[derive(Debug, Default)]
struct ReplayRecorder(Mutex<Attempts>);

#[derive(Debug, Default)]
struct Attempts {
    by_owner: BTreeMap<Owner, Attempt>,
    inputs: usize,
    differences: Vec<String>,
}

#[derive(Debug)]
struct Attempt {
    session: Session,
    config: Config,
    /// The outputs of the latest step, until they are compared with the recorded ones.
    outputs: Vec<Output>,
}

impl Recorder for ReplayRecorder {
    fn record_session(&self, owner: Owner, step: SessionStep<'_>) {
        let mut attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Attempts { by_owner, inputs, differences } = &mut *attempts;
        let mut compare = |outputs: &[Output], recorded: &[Output]| {
            if outputs != recorded {
                differences.push(format!("{}: {outputs:?}, recorded {recorded:?}", owner.short()));
            }
        };
        match step {
            SessionStep::Start { config, hint, now, .. } => {
                let mut outputs = Vec::new();
                let session = Session::new(config, owner, hint, now, &mut outputs);
                by_owner.insert(owner, Attempt { session, config: *config, outputs });
            }
            SessionStep::Input { now, input } => {
                let attempt = by_owner.get_mut(&owner).expect("an attempt starts before its first input");
                compare(&attempt.outputs, &[]);
                attempt.outputs.clear();
                attempt.session.handle(&attempt.config, now, input, &mut attempt.outputs);
                *inputs += 1;
            }
            SessionStep::Outputs(recorded) => {
                let attempt = by_owner.get_mut(&owner).expect("an attempt starts before its first output");
                compare(&attempt.outputs, recorded);
                attempt.outputs.clear();
            }
        }
    }
}

#[live(multi_thread)]
async fn replayed_attempts_produce_the_recorded_outputs() {
    const HOLDS_PER_WORKER: u32 = 15;
    let proxied = ProxiedNodes::start(5);
    bootstrap(&proxied.nodes).await;
    let replay = Arc::new(ReplayRecorder::default());
    let work = |_| {
        let recorder: Arc<dyn Recorder> = Arc::clone(&replay) as _;
        let locks = proxied.builder().node_timeout(ms(1_000)).recorder(recorder).build().expect("a lock");
        async move {
            for _ in 0..HOLDS_PER_WORKER {
                let guard = locks.acquire_timeout(NAME, DEADLINE).await.expect("its turn comes");
                guard.extend(LONG_TTL).await.ok();
                guard.release().await;
            }
            locks.drain(DEADLINE).await
        }
    };
    let workers: Vec<_> = (0..3).map(|index| tokio::spawn(work(index))).collect();
    // Delay replies, and reset connections that have requests in flight.
    for round in 0..6 {
        let proxy = &proxied.proxies[round % 5];
        proxy.hold_replies();
        tokio::time::sleep(ms(30)).await;
        proxy.reset();
        proxy.pass();
    }
    for worker in workers {
        assert!(tokio::time::timeout(DEADLINE * 2, worker).await.expect("in time").expect("no panic"));
    }
    let attempts = replay.0.lock().unwrap_or_else(PoisonError::into_inner);
    print_measurement(
        "recorded attempts",
        "attempts and inputs run again",
        (attempts.by_owner.len(), attempts.inputs),
    );
    assert_eq!(attempts.differences, Vec::<String>::new());
    assert!(attempts.by_owner.len() >= 45 && attempts.inputs > 45 * 10, "{}", attempts.inputs);
    let unmatched: Vec<_> =
        attempts.by_owner.values().filter(|attempt| !attempt.outputs.is_empty()).collect();
    assert!(unmatched.is_empty(), "outputs that were never recorded: {unmatched:?}");
}
