//! What was recorded of acquisitions on real services, run again: the machine says the same, so the
//! lock that ran is the one that was checked.

use std::sync::Arc;

use redfence::lock::recorder::{QueueStep, Recorder, Step};
use redfence_proto::Owner;

use crate::backends::service::{Kind, NAME, Proxied, SOON, measured, ms, on_each};
use crate::backends::support::{CampaignReplay, Live};

pub(crate) fn tests() -> Vec<Live> {
    on_each![acquisitions_say_the_same_when_run_again,]
}

#[derive(Debug, Default)]
struct Again(CampaignReplay);

impl Recorder for Again {
    fn record(&self, _: Owner, step: Step<'_>) {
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

async fn acquisitions_say_the_same_when_run_again(kind: Kind) {
    const WORKERS: usize = 3;
    const EACH: usize = 5;
    let proxied = Proxied::start(kind);
    let again = Arc::new(Again::default());
    let ttl = ms(2_000);
    let work = |_| {
        let recorder: Arc<dyn Recorder> = Arc::clone(&again) as _;
        let locks = proxied.builder().recorder(recorder).build().expect("a lock");
        async move {
            let mut done = 0;
            while done < EACH {
                // A place may be lost while the connection is cut.
                let wanted = locks.lock(NAME).ttl(ttl).timeout(SOON).auto_extend(true);
                let Ok(guard) = wanted.acquire().await else { continue };
                guard.extend(ttl).await.ok();
                guard.release().await;
                done += 1;
            }
            locks.drain(SOON).await
        }
    };
    let workers: Vec<_> = (0..WORKERS).map(|who| tokio::spawn(work(who))).collect();
    for _ in 0..3 {
        proxied.proxy.cut();
        tokio::time::sleep(ms(100)).await;
        proxied.proxy.pass();
        tokio::time::sleep(ms(100)).await;
    }
    for worker in workers {
        assert!(tokio::time::timeout(SOON * 3, worker).await.expect("in time").expect("no panic"));
    }
    let (campaigns, inputs) = again.0.conclude();
    measured("recorded", kind, "campaigns and inputs run again", (campaigns, inputs));
    assert!(campaigns >= WORKERS * EACH && inputs > campaigns * 2, "{campaigns} {inputs}");
}
