//! `redfence join` and `redfence init`: give nodes their vote, and print each step.

use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::report::{NodeAnswer, NodeError, Report};
use redfence::lock::{FirstStart, JoinOutcome, JoinStep, Joined, Nodes};
use serde::Serialize;

use crate::args::{InitArgs, JoinArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::{nodes, output, remedy};

#[derive(Debug, Serialize)]
struct JoinReport {
    schema: &'static str,
    /// `not needed`, `joined`, `started` or `amended`.
    outcome: &'static str,
    /// Nodes that vote now and did not before.
    nodes: Vec<String>,
    /// The value at which the token counters of these nodes start.
    floor: Option<u64>,
    /// The new epoch.
    epoch: Option<u64>,
}

/// The pause between attempts while a node cannot rejoin.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(crate) async fn run(global: &GlobalArgs, args: JoinArgs) -> Result<Exit, Failure> {
    // Disable background joins, which would compete with this one.
    let locks = nodes::client_with(global, |builder| builder.auto_join(false))?;
    let addresses = locks.addresses();
    let clock = SystemClock::default();
    let deadline = clock.now() + args.timeout;
    let mut last = None;
    let older = older_nodes(&locks).await?;
    let mut awaited = Nodes::EMPTY;
    loop {
        let print_step = |step| {
            if last.replace(step) != Some(step) {
                note!("{}", describe_step(step, &addresses));
            }
        };
        let joined = locks.admin().join(print_step).await?;
        let complete = joined.outcome.is_settled() && failed_nodes(&joined.report, |_| true).is_empty();
        let replaced = failed_nodes(&joined.report, |error| *error == NodeError::Replaced);
        let returning = replaced.intersection(joined.superseded);
        let is_permanent = joined.outcome.is_permanent()
            || !failed_nodes(&joined.report, NodeError::is_permanent).without(returning).is_empty();
        if complete || is_permanent || clock.now() >= deadline {
            finish_conversion(global, &locks).await;
            require_all_voting(&joined, Nodes::EMPTY, &addresses)?;
            if !older.is_empty() && !global.json && joined.outcome == JoinOutcome::NotNeeded {
                output::line(format_args!(
                    "converted {}; the nodes already vote",
                    format_nodes(older, &addresses)
                ));
                return Ok(Exit::Ok);
            }
            return report(global, &locks, &joined, None);
        }
        if !returning.without(awaited).is_empty() {
            awaited = awaited.union(returning);
            note!(
                "waiting for {}: a server that was replaced under the same address can rejoin after a minute",
                format_nodes(returning, &addresses)
            );
        }
        clock.sleep(RETRY_PAUSE).await;
    }
}

pub(crate) async fn init(global: &GlobalArgs, args: InitArgs) -> Result<Exit, Failure> {
    let locks = nodes::client_with(global, |builder| builder.auto_join(false))?;
    let addresses = locks.addresses();
    let lost = nodes::by_addresses(&locks, &args.without)?;
    let floor = args.floor.unwrap_or_else(|| SystemClock::default().unix_micros());
    let bootstrap = FirstStart { floor, trust_restarts: args.trust_restarts };
    let print_step = |step| {
        if let JoinStep::Wait(_) = step {
            note!("{}", describe_step(step, &addresses));
        }
    };
    let joined = locks.admin().init_without(bootstrap, lost, print_step).await?;
    finish_conversion(global, &locks).await;
    let change = FirstStart { floor: args.floor.unwrap_or(0), ..bootstrap };
    let running = joined.outcome.is_settled() && !matches!(joined.outcome, JoinOutcome::Started { .. });
    if !running || change == FirstStart::default() {
        require_all_voting(&joined, lost, &addresses)?;
        return report(global, &locks, &joined, None);
    }
    let amended = locks.admin().amend(change).await?;
    let applied: Nodes =
        amended.iter().filter(|node| node.answer == NodeAnswer::Ready).map(|node| node.node).collect();
    if !locks.quorum().is_reached_by(applied.len()) {
        let what = format!("fewer than a quorum of nodes applied the change [{amended}]");
        return Err(Failure::new(Exit::NoQuorum, what).next("run it again"));
    }
    let missed = locks.quorum().all().without(applied).without(lost);
    if !missed.is_empty() {
        note!(
            "warning: {} missed the change; run this again when every node responds",
            format_nodes(missed, &addresses)
        );
    }
    report(global, &locks, &joined, Some(change))
}

async fn older_nodes(locks: &DistributedLock) -> Result<Nodes, Failure> {
    let inspections = locks.inspect("redfence-join").await?;
    let older = inspections.iter().filter(|node| node.answer.as_ref().is_ok_and(|node| node.older_format));
    Ok(older.map(|node| node.node).collect())
}

/// The leases of an older release are converted in the background.
async fn finish_conversion(global: &GlobalArgs, locks: &DistributedLock) {
    if !locks.drain(nodes::recovery_timeout(global)).await {
        note!(
            "warning: the leases of older clients are not all converted yet; run redfence join to continue"
        );
    }
}

fn failed_nodes(report: &Report, test: fn(&NodeError) -> bool) -> Nodes {
    let matching =
        report.iter().filter(|node| matches!(&node.answer, NodeAnswer::Failed(error) if test(error)));
    matching.map(|node| node.node).collect()
}

/// Fails unless every node votes, except those in `lost`.
fn require_all_voting(joined: &Joined, lost: Nodes, addresses: &[String]) -> Result<(), Failure> {
    if !joined.outcome.is_settled() {
        return Err(failure(joined.outcome, joined, addresses));
    }
    let missing = failed_nodes(&joined.report, |_| true).without(lost);
    if missing.is_empty() {
        return Ok(());
    }
    let what = format!("a quorum votes, but not every node{}", reasons(&joined.report));
    let next = format!(
        "start or repair {}, and run it again. join --timeout waits for a node, and init --without skips one",
        format_nodes(missing, addresses)
    );
    Err(Failure::new(Exit::NoQuorum, what)
        .next(remedy::of_report(&joined.report).map_or(next, str::to_owned)))
}

/// The nodes that failed, in brackets.
fn reasons(report: &Report) -> String {
    let failed: Report =
        report.iter().filter(|node| matches!(node.answer, NodeAnswer::Failed(_))).cloned().collect();
    if failed.is_empty() { String::new() } else { format!(" [{failed}]") }
}

/// The progress message for a step.
fn describe_step(step: JoinStep, addresses: &[String]) -> String {
    match step {
        JoinStep::Claim(nodes) => format!("starting the rejoin of {}", format_nodes(nodes, addresses)),
        JoinStep::Wait(pause) => {
            let pause = Duration::from_millis(u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
            format!(
                "waiting {pause:?} for the quarantine: the nodes may have forgotten locks that are still held"
            )
        }
        JoinStep::Begin(nodes) => {
            format!("{} are new: they have issued no token", format_nodes(nodes, addresses))
        }
        JoinStep::Copy(nodes) => format!("copying held locks to {}", format_nodes(nodes, addresses)),
        JoinStep::Raise(nodes) => format!("reading the token counters of {}", format_nodes(nodes, addresses)),
        JoinStep::Admit(nodes) => format!("admitting {}", format_nodes(nodes, addresses)),
        JoinStep::Forget(nodes) => {
            format!("revoking the vote of {}", format_nodes(nodes, addresses))
        }
        _ => "probing all nodes".to_owned(),
    }
}

fn format_nodes(nodes: Nodes, addresses: &[String]) -> String {
    let names: Vec<_> = nodes.iter().filter_map(|node| addresses.get(node.index()).cloned()).collect();
    if names.is_empty() { "no node".to_owned() } else { names.join(", ") }
}

fn report(
    global: &GlobalArgs,
    locks: &DistributedLock,
    joined: &Joined,
    amended: Option<FirstStart>,
) -> Result<Exit, Failure> {
    let addresses = locks.addresses();
    let schema = "redfence.join/1";
    let names = |nodes: Nodes| -> Vec<String> {
        nodes.iter().filter_map(|node| addresses.get(node.index()).cloned()).collect()
    };
    let (mut report, mut text) = match joined.outcome {
        JoinOutcome::NotNeeded => (
            JoinReport { schema, outcome: "not needed", nodes: Vec::new(), floor: None, epoch: None },
            "nothing to do: the nodes already vote".to_owned(),
        ),
        JoinOutcome::Joined { admitted, epoch, floor } => {
            let text = match admitted.is_empty() {
                true => format!("all nodes are in epoch {epoch} again"),
                false => {
                    let votes = if admitted.len() == 1 { "votes" } else { "vote" };
                    format!(
                        "{} {votes} again, with token counters above {floor}",
                        format_nodes(admitted, &addresses)
                    )
                }
            };
            let floor = Some(floor);
            let epoch = Some(epoch);
            (JoinReport { schema, outcome: "joined", nodes: names(admitted), floor, epoch }, text)
        }
        JoinOutcome::Started { floor } => {
            let nodes = names(locks.quorum().all().without(failed_nodes(&joined.report, |_| true)));
            let text = format!("{} nodes started; tokens begin above {floor}", nodes.len());
            (JoinReport { schema, outcome: "started", nodes, floor: Some(floor), epoch: None }, text)
        }
        other => return Err(failure(other, joined, &addresses)),
    };
    if let Some(FirstStart { floor, trust_restarts }) = amended {
        let changes = [
            (floor > 0).then(|| format!("tokens continue above {floor}")),
            trust_restarts.then(|| "restarts are trusted".to_owned()),
        ];
        text = changes.into_iter().flatten().collect::<Vec<_>>().join("; ");
        report.outcome = "amended";
        if floor > 0 {
            report.floor = report.floor.max(Some(floor));
        }
    }
    match global.json {
        true => output::json(&report)?,
        false => output::line(text),
    }
    Ok(Exit::Ok)
}

/// Why no node joined, and what to do.
fn failure(outcome: JoinOutcome, joined: &Joined, addresses: &[String]) -> Failure {
    let format_nodes = |nodes| format_nodes(nodes, addresses);
    let is_older = |error: &NodeError| matches!(error, NodeError::OlderFormat(_));
    let (exit, what, next) = match outcome {
        JoinOutcome::Unanswered { .. } if !failed_nodes(&joined.report, is_older).is_empty() => (
            Exit::Configuration,
            "the nodes may not be converted; nothing was changed".to_owned(),
            remedy::ALLOW_UPGRADE,
        ),
        JoinOutcome::Unanswered { silent } => (
            Exit::NoQuorum,
            format!("too few nodes vote, and {} did not respond; nothing was changed", format_nodes(silent)),
            "start these nodes: they may have token counters that the others lack. If a minority is stopped for good, run \
             redfence init --without HOST:PORT",
        ),
        JoinOutcome::Stopped { at } => (
            Exit::NoQuorum,
            format!(
                "stopped at {}, which did not respond or was claimed by a concurrent join",
                format_nodes(at)
            ),
            "nothing is lost; run it again",
        ),
        JoinOutcome::CountersLost { known } => (
            Exit::Configuration,
            format!(
                "fewer than a quorum of nodes kept their token counters ({}); nothing was changed",
                format_nodes(known)
            ),
            "run redfence init only if the other clients have the same list, since a wrong one ends their locks. It \
             resumes tokens above the clocks and the remaining counters; add --floor N if a larger token was ever issued",
        ),
        JoinOutcome::OtherSize { at } => (
            Exit::Configuration,
            format!("{} belongs to a cluster of another size; nothing was changed", format_nodes(at)),
            "give every client the same list of nodes",
        ),
        JoinOutcome::OtherCluster { at } => (
            Exit::Configuration,
            format!("{} belongs to another cluster; nothing was changed", format_nodes(at)),
            "correct the list or, if that cluster no longer uses this server, delete only its key redfence:node, within \
             any namespace",
        ),
        JoinOutcome::Replaced { at } => (
            Exit::Configuration,
            format!("too few nodes vote, and {} was replaced; nothing was changed", format_nodes(at)),
            "use the current list, and start its stopped nodes; if that does not help, stop the servers that it no longer leads to and run redfence init",
        ),
        other => (Exit::Configuration, format!("no node joined: {other}"), "use new nodes"),
    };
    Failure::new(exit, what + &reasons(&joined.report))
        .next(remedy::of_report(&joined.report).unwrap_or(next))
}
