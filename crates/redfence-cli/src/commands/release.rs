//! `redfence release`: releases a lock, by its owner value.

use redfence::lock::report::NodeAnswer;
use serde::Serialize;

use super::outcome::{NodeReply, Outcome, node_replies};
use crate::args::ReleaseArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::{nodes, output};

#[derive(Debug, Serialize)]
struct ReleaseReport {
    schema: &'static str,
    resource: String,
    outcome: &'static str,
    nodes: Vec<NodeReply>,
}

pub(crate) async fn run(global: &GlobalArgs, args: ReleaseArgs) -> Result<Exit, Failure> {
    let locks = nodes::client(global)?;
    let report = locks.release_owner(&args.resource, args.owner).await?;
    locks.drain(nodes::drain_timeout(global)).await;
    let outcome = Outcome::of(&report, locks.quorum(), &NodeAnswer::Released);
    match (global.json, outcome) {
        (true, _) => output::json(&ReleaseReport {
            schema: "redfence.release/1",
            resource: args.resource.clone(),
            outcome: outcome.as_str("released"),
            nodes: node_replies(&report),
        })?,
        (false, Outcome::Done) => output::line("released"),
        (false, _) => {}
    }
    let missed = report.count(|answer| matches!(answer, NodeAnswer::Failed(_)));
    match (outcome, report.count(|answer| *answer == NodeAnswer::Released)) {
        (Outcome::Done, _) if missed > 0 => {
            note!(
                "warning: {missed} node(s) did not confirm, and may keep the key until it expires; see redfence list --stale"
            );
        }
        (Outcome::NotHeld, removed @ 1..) => note!("removed a leftover key from {removed} node(s)"),
        _ => {}
    }
    let not_held = ("nothing to release", "to see who holds it, run redfence status RESOURCE");
    let unknown = (
        "too few nodes confirmed the release of",
        "try again, with a longer --node-timeout if the nodes are slow; remaining keys expire with their TTL",
    );
    outcome.into_result(&args.resource, &report, not_held, unknown)
}
