//! Outside the assumptions: an operator vouches that restarts lose nothing, and a node loses its last
//! writes (S4 in `docs/reference/redlock-failures.md`). What it costs is shown here. Where nobody has vouched it costs
//! nothing: `faults::last_writes_lost`.

use std::time::Duration;

use crate::run::{NODES, Plan, Run, ms};
use crate::strategy::Strategy;
use crate::support::{Live, Restart, wait_until};

pub(crate) fn tests() -> Vec<Live> {
    vec![Live::sync(
        "fenced::s4_last_writes_lost_under_trust_repeat_a_token_and_cost_an_update",
        a_token_is_repeated,
    )]
}

/// Three of five grant one worker. One of them forgets that, votes at once as it is trusted, and lends
/// the next worker the same number.
fn a_token_is_repeated() {
    let mut plan = Plan::new("last_writes_lost_under_trust", Strategy::Fenced);
    plan.trusted = true;
    // An attempt that timed out would consume a token.
    plan.node_timeout = ms(20_000);
    (plan.links, plan.workers, plan.operations, plan.ttl) = (NODES, 2, 1, Duration::from_secs(60));
    let run = Run::prepare(plan);
    [3, 4].iter().for_each(|&node| run.links[0][node].cut());
    [0, 1].iter().for_each(|&node| run.links[1][node].cut());
    let before = run.nodes[2].append_only_length();
    run.worker(0).start_with(&["linger"]);
    wait_until(ms(30_000), || run.told(0, |told| told.lingers) == 1);

    run.nodes[2].kill();
    run.nodes[2].cut_append_only(before);
    run.nodes[2].restart(Restart::KeepData);
    run.count("log tails cut", 1);
    run.worker(1).start_with(&[]);
    wait_until(ms(30_000), || run.has_finished(1));
    run.worker(0).order("go");
    let end = run.finish();

    let tokens: Vec<_> = end.told.iter().map(|told| told.holds.last().expect("a hold").token).collect();
    assert_eq!(tokens[0], tokens[1], "the node has not forgotten: {:?}", end.row);
    assert!(end.row.tokens_out_of_order > 0 && end.row.two_believers > 0, "{:?}", end.row);
    assert_eq!((end.row.last, end.row.lost_updates), (1, 1), "{:?}", end.row);
}
