//! `redfence ready`: a read-only readiness check, for probes and rolling updates.

use clap::Args;
use redfence::lock::Inspection;
use redfence::lock::report::{NodeError, NodeReport};
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{nodes, output, remedy};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  redfence ready
  redfence ready --node 10.0.0.2:6379

Exit codes: 0 ready, 69 not ready. It writes nothing, so it does not make a node rejoin: a running server, \
any client or redfence join does that. A node in quarantine counts as not voting.")]
pub(crate) struct ReadyArgs {
    /// Also require this Redis node to vote with the quorum [default: REDFENCE_READY_NODE].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    node: Vec<String>,
    /// Also require every Redis node to vote with the quorum.
    #[arg(long, conflicts_with = "node")]
    all: bool,
}

#[derive(Debug, Serialize)]
struct Readiness {
    schema: &'static str,
    ready: bool,
    nodes: Vec<NodeReadiness>,
}

#[derive(Debug, Serialize)]
struct NodeReadiness {
    node: String,
    votes: bool,
    rejoin_in_ms: Option<u64>,
    /// Why it does not vote.
    reason: Option<String>,
}

pub(crate) async fn run(global: &GlobalArgs, mut args: ReadyArgs) -> Result<Exit, Failure> {
    // Kubernetes can put a pod's name into a variable, but not into the arguments of a probe.
    if args.node.is_empty() {
        args.node.extend(std::env::var("REDFENCE_READY_NODE").ok().filter(|node| !node.is_empty()));
    }
    if global.backend.is_some() && (args.all || !args.node.is_empty()) {
        let next = "omit them, or run redfence doctor to check each member";
        return Err(Failure::new(Exit::Usage, "--node and --all are for Redis nodes").next(next));
    }
    let locks = nodes::client_with(global, |builder| builder.auto_join(false))?;
    let required = if args.all { locks.quorum().all() } else { nodes::by_addresses(&locks, &args.node)? };
    locks.admin().connect(required).await;
    let inspections = locks.admin().readiness().await;
    let nodes_in_epoch = |node: &Inspection| {
        inspections.count(|peer| peer.as_ref().is_ok_and(|peer| peer.record.epoch == node.record.epoch))
    };
    let describe = |report: &NodeReport<Result<Inspection, NodeError>>| {
        let rejoin_in = report.answer.as_ref().ok().and_then(|node| node.rejoin_in);
        let reason = match (&report.answer, rejoin_in) {
            (Err(error), _) => Some(error.to_string()),
            (Ok(node), Some(left)) => Some(remedy::describe_unavailable_node(
                node.record.epoch.is_some(),
                left,
                inspections.availability(),
            )),
            (Ok(node), _)
                if inspections.availability().is_some()
                    && !locks.quorum().is_reached_by(nodes_in_epoch(node)) =>
            {
                Some("not voting with a quorum, because a rejoin is incomplete".to_owned())
            }
            _ => None,
        };
        let node = report.address.clone();
        let rejoin_in_ms = rejoin_in.map(output::millis);
        NodeReadiness { node, votes: reason.is_none(), rejoin_in_ms, reason }
    };
    let nodes: Vec<_> = inspections.iter().map(describe).collect();
    let ready = inspections.is_ready() && required.iter().all(|node| nodes[node.index()].votes);
    let reasons: Vec<_> =
        nodes.iter().filter_map(|node| Some(format!("{}: {}", node.node, node.reason.as_ref()?))).collect();
    if global.json {
        output::json(&Readiness { schema: "redfence.ready/1", ready, nodes })?;
    } else if ready {
        output::line(format_args!("ready: {} of {} nodes vote", nodes.len() - reasons.len(), nodes.len()));
    }
    if ready {
        return Ok(Exit::Ok);
    }
    let reasons: Vec<_> = reasons.into_iter().chain(inspections.advice()).collect();
    let next = match inspections.count(Result::is_ok) {
        0 => "run redfence doctor",
        // A rejoin does not help a node that fails.
        _ if inspections.is_ready() && inspections.count(Result::is_err) > 0 => {
            "start or repair these nodes; see redfence doctor"
        }
        _ => remedy::next_step(inspections.availability()),
    };
    let next =
        remedy::of_errors(inspections.iter().filter_map(|node| node.answer.as_ref().err())).unwrap_or(next);
    Err(Failure::new(Exit::NoQuorum, format!("not ready [{}]", reasons.join("; "))).next(next))
}
