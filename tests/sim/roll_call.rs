//! Every node is flushed under a holder, and only a roll call tells a new client of the lease (R15).

use std::time::Duration;

use crate::harness::{Harness, SECOND};
use crate::world::capture::LATE_ROLL_CALL;
use crate::world::log::LogEvent;

const JOB: &str = "job";
const TTL: Duration = Duration::from_secs(3);

fn assert_the_newcomer_waits(are_counts_late: bool) {
    let mut harness = Harness::new(3, 2);
    // The holder remembers its TTL, so a bootstrap of its own would set a quarantine.
    let holder = harness.client(|builder| builder.auto_join(false));
    harness.finish(&Harness::join(&holder, |_| {}));
    // A client answers roll calls only while it has the lease itself, and not just its owner value.
    let acquiring = holder.start(async |caller| caller.acquire_portable(JOB, TTL, TTL).await);
    let (_, lease) = harness.finish(&acquiring).expect("a free lock");
    harness.run_for(SECOND / 10);
    (0..3).for_each(|node| harness.world.flush(node));

    harness.world.delay_roll_calls(are_counts_late);
    let newcomer = harness.client(|builder| builder.max_rejoin_wait(TTL * 10));
    let acquiring = newcomer.start(async |caller| caller.acquire(JOB, TTL, TTL * 3).await);
    harness.run_for(TTL);
    harness.world.delay_roll_calls(false);
    harness.call(&holder, async move |_| drop(lease));
    harness.finish(&acquiring).expect("granted once the lease has ended");
    let late_answers = harness
        .world
        .log
        .count(|entry| matches!(&entry.event, LogEvent::Fault(text) if text == LATE_ROLL_CALL));
    assert_eq!(late_answers > 0, are_counts_late);
    harness.assert_safe();
}

#[test]
fn a_new_client_of_flushed_nodes_waits_for_the_holder() {
    assert_the_newcomer_waits(false);
}

#[test]
fn it_also_waits_if_the_nodes_answer_its_probes_in_time_but_not_its_roll_calls() {
    assert_the_newcomer_waits(true);
}
