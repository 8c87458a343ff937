//! Faults under which classic Redlock must lose updates, and fenced Redlock must not.

use crate::strategy::Strategy;
use fastrand::Rng;

use crate::faults::{Fault, Setup};
use crate::run::{DEADLINE, Persistence, Run, RunResult, ms};
use crate::support::{live, require_own_clock, wait_until};
use crate::workers;

const PAUSE_BEFORE_WRITE: Fault = Fault {
    name: "workers_paused_between_check_and_write",
    inject: workers::paused_before_write,
    injections: 4,
    expected_events: &[("pauses between check and write", 4)],
    setup: Setup::Nothing,
    persistence: Persistence::Always,
};

const CLOCK_JUMP: Fault = Fault {
    name: "clocks_of_a_majority_jump_under_a_holder",
    inject: workers::clocks_jump_under_a_holder,
    injections: 4,
    expected_events: &[("holders whose keys ended early", 4), ("clock jumps", 12)],
    setup: Setup::Clocks,
    persistence: Persistence::Always,
};

#[live(name = "classic::workers_paused_between_check_and_write_lose_updates")]
fn classic_with_pauses() {
    let result = run_with_fault(&PAUSE_BEFORE_WRITE, Strategy::Classic);
    assert_loses(&result, &PAUSE_BEFORE_WRITE);
}

#[live(name = "fenced::workers_paused_between_check_and_write")]
fn fenced_with_pauses() {
    let result = run_with_fault(&PAUSE_BEFORE_WRITE, Strategy::Fenced);
    result.assert_exact();
    assert!(result.row.fence_rejections >= PAUSE_BEFORE_WRITE.injections, "{:?}", result.row);
    result.assert_without("mutual-exclusion");
}

#[live(name = "classic::clocks_of_a_majority_jump_under_a_holder_lose_updates", needs = require_own_clock)]
fn classic_with_clock_jumps() {
    let result = run_with_fault(&CLOCK_JUMP, Strategy::Classic);
    assert_loses(&result, &CLOCK_JUMP);
    assert!(result.row.two_believers >= CLOCK_JUMP.injections, "{:?}", result.row);
}

#[live(name = "fenced::clocks_of_a_majority_jump_under_a_holder", needs = require_own_clock)]
#[ignore = "long"]
fn fenced_with_clock_jumps() {
    let result = run_with_fault(&CLOCK_JUMP, Strategy::Fenced);
    result.assert_exact();
    assert!(result.row.fence_rejections >= CLOCK_JUMP.injections, "{:?}", result.row);
    // Holders overlap here too: the token protects the counter, and the lock alone would not.
    assert!(result.row.two_believers >= CLOCK_JUMP.injections, "{:?}", result.row);
}

#[live(name = "none::nothing_loses_updates")]
fn no_lock_loses_updates() {
    let run = Run::prepare(crate::run::Plan::new("nothing", Strategy::None));
    // The workers must overlap, however slowly they start.
    run.worker(0).start_with(&["linger"]);
    wait_until(DEADLINE, || run.reported(0, |report| report.lingers) == 1);
    (1..run.plan.workers).for_each(|worker| run.worker(worker).start());
    run.expect_progress(1);
    run.worker(0).send("go");
    let result = run.finish();
    assert!(result.row.lost_updates > 0, "{:?}", result.row);
}

fn run_with_fault(fault: &Fault, strategy: Strategy) -> RunResult {
    let mut plan = fault.plan(strategy);
    if fault.setup == Setup::Clocks {
        // Nothing but the jump may end a lease.
        plan.ttl = ms(20_000);
    }
    let run = Run::start(plan);
    fault.inject_all(&run, &mut Rng::with_seed(7));
    let result = run.finish();
    for &(event, min_count) in fault.expected_events {
        result.assert_injected(event, min_count);
    }
    result
}

/// Each injection must lose at least one of the updates that other workers made meanwhile.
fn assert_loses(result: &RunResult, fault: &Fault) {
    assert!(result.row.lost_updates >= fault.injections as i64, "{:?}", result.row);
    let lost =
        result.violations.iter().filter(|violation| violation.property() == "no-lost-update").count() as u64;
    assert!(lost >= fault.injections, "the checker sees {lost} of them; {:?}", result.row);
}
