//! Outside the assumptions: an operator declares that restarts lose nothing, and a node loses its last writes
//! (S4 in `docs/reference/redlock-failures.md`). That repeats a token and loses an update. Without that
//! declaration the same fault is harmless, as `fenced::last_writes_lost` shows.

use std::time::Duration;

use crate::run::{NODES, Plan, Run, ms};
use crate::strategy::Strategy;
use crate::support::{Restart, live, wait_until};

/// The first worker's lease must outlast both waits of the test.
const LONG_TTL: Duration = Duration::from_secs(60);

/// Three of five nodes grant the lock to one worker. One of them loses that write, votes at once because
/// restarts are trusted, and so gives the next worker the same token.
#[live(name = "fenced::s4_last_writes_lost_under_trust_repeat_a_token_and_cost_an_update")]
fn a_token_is_repeated() {
    let mut plan = Plan::new("last_writes_lost_under_trust", Strategy::Fenced);
    plan.trusts_restarts = true;
    // An attempt that timed out would consume a token.
    plan.node_timeout = ms(20_000);
    (plan.links, plan.workers, plan.operations, plan.ttl) = (NODES, 2, 1, LONG_TTL);
    let run = Run::prepare(plan);
    [3, 4].iter().for_each(|&node| run.links[0][node].cut());
    [0, 1].iter().for_each(|&node| run.links[1][node].cut());
    let before = run.nodes[2].append_only_length();
    run.worker(0).start_with(&["linger"]);
    wait_until(LONG_TTL / 2, || run.reported(0, |report| report.lingers) == 1);

    run.nodes[2].kill();
    run.nodes[2].cut_append_only(before);
    run.nodes[2].restart(Restart::KeepData);
    run.count("log tails cut", 1);
    run.worker(1).start_with(&[]);
    wait_until(LONG_TTL / 2, || run.has_finished(1));
    run.worker(0).send("go");
    let result = run.finish();

    let tokens: Vec<_> =
        result.reports.iter().map(|report| report.acquisitions.last().expect("a hold").token).collect();
    assert_eq!(tokens[0], tokens[1], "the node has not forgotten: {:?}", result.row);
    assert!(result.row.tokens_out_of_order > 0 && result.row.two_believers > 0, "{:?}", result.row);
    assert_eq!((result.row.last, result.row.lost_updates), (1, 1), "{:?}", result.row);
}
