//! `redfence status`: shows who holds a lock, node by node. Changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use redfence::lock::report::{NodeError, NodeReport};
use redfence::lock::{Availability, Inspection, LockState, Overview};
use serde::Serialize;

use super::readers;
use crate::args::StatusArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, ModeArg};
use crate::holder::{Holder, Waiter, print_waiters};
use crate::{clock, nodes, output, remedy};

#[derive(Debug, Serialize)]
struct NodeStatus {
    node: String,
    /// `held`, `free`, `not a lock`, `refused` or `unreachable`.
    state: &'static str,
    /// The owner value of the key at this node.
    owner: Option<String>,
    remaining_ms: Option<u64>,
    /// The token counter for this lock name at this node.
    number: Option<u64>,
    epoch: Option<u64>,
    /// Whether the node is non-voting: it is new, has restarted or has lost its data. It does not vote for
    /// fenced locks until it has joined.
    empty: bool,
    /// Whether the node is rejoining or in quarantine.
    joining: bool,
    /// For a node that grants no locks: the quarantine that it has left, or will have after its rejoin.
    rejoin_in_ms: Option<u64>,
    /// Whether the node loses its vote when it restarts. If not, it votes even after losing data.
    restarts_seen: bool,
    error: Option<String>,
}

#[derive(Debug, Serialize)]
struct Status {
    schema: &'static str,
    resource: String,
    /// `held`, `free`, `not a lock` or `unknown`.
    state: String,
    owner: Option<String>,
    /// The holder, and since when.
    #[serde(flatten)]
    holder: Holder,
    /// How long a quorum of the keys still lives, unless the lock is extended or released.
    remaining_ms: Option<u64>,
    /// How many nodes have the owner's key.
    held_on: usize,
    needed: usize,
    /// Who broke the lock last, and why.
    broken: Option<Holder>,
    /// Who waits on Redis nodes, in order.
    waiters: Vec<Waiter>,
    /// The lock of each current reader. They do not count for `state`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    readers: Vec<String>,
    nodes: Vec<NodeStatus>,
}

pub(crate) async fn run(global: &GlobalArgs, args: StatusArgs) -> Result<Exit, Failure> {
    if let Some(permits) = args.permits {
        return super::semaphore_status::run(global, &args.resource, permits).await;
    }
    let locks = nodes::client(global)?;
    let quorum = locks.quorum();
    let inspections = locks.inspect(&args.resource).await?;
    let lock = Overview::of(&inspections, quorum);
    let known = inspections.iter().filter_map(|node| node.answer.as_ref().ok());
    let broken = known.filter_map(|node| node.broken.as_ref()).max_by_key(|reason| reason.since);
    let broken = broken.map(|reason| Holder::of(Some(reason)));
    let advice = inspections.advice();
    let availability = inspections.availability();
    let remedy = remedy::of_errors(inspections.iter().filter_map(|node| node.answer.as_ref().err()));
    let lacks_ttl = inspections.count(|answer| answer.as_ref().is_err_and(NodeError::is_key_without_ttl)) > 0;
    let mut nodes: Vec<_> = inspections.into_iter().map(node_status).collect();
    if locks.backend_name() != "redlock" {
        // Only Redis nodes have an epoch, and so can lack one.
        nodes.iter_mut().for_each(|node| node.empty = false);
    }
    let status = Status {
        schema: "redfence.status/1",
        resource: args.resource.clone(),
        state: lock.state.to_string(),
        waiters: Waiter::all(&lock),
        readers: readers::of(&locks, &args.resource, &lock).await,
        // Omit an owner whose key is on no node.
        owner: if lock.held_on > 0 { lock.holder } else { None },
        holder: Holder::of(lock.label.as_ref()),
        remaining_ms: lock.remaining.map(output::millis),
        held_on: lock.held_on,
        needed: quorum.needed(),
        broken,
        nodes,
    };
    match global.json {
        true => output::json(&status)?,
        false => {
            print(&status, global.mode(), availability);
            if lock.state == LockState::Free
                && let Some(size) = super::semaphore_status::size_in_use(&locks, &args.resource).await
            {
                output::line(format_args!(
                    "a semaphore of this name is in use; to see it, add --permits {}",
                    size.get()
                ));
            }
            advice.iter().for_each(|advice| output::line(format_args!("no quorum votes: {advice}")));
        }
    }
    match lock.state {
        LockState::NotALock if lacks_ttl => {
            let what = format!("{:?} holds other data without a TTL", args.resource);
            let next = "another library may hold this lock without a timeout; wait for its release";
            Err(Failure::new(Exit::Configuration, what).next(next))
        }
        LockState::NotALock => {
            let what = format!("{:?} holds other data on too many nodes to reach a quorum", args.resource);
            let next = "use another resource name";
            Err(Failure::new(Exit::Configuration, what).next(next))
        }
        LockState::Unknown => {
            let silent = status.nodes.iter().filter(|node| node.is_silent()).count();
            let refused = status.nodes.iter().any(|node| node.state == "refused");
            let restarted = match status.nodes.iter().filter(|node| node.rejoin_in_ms.is_some()).count() {
                0 => String::new(),
                count => format!(", and {count} may have forgotten it"),
            };
            let node_count = quorum.nodes();
            let what = format!(
                "it is unknown whether {:?} is held: {silent} of {node_count} nodes did not respond{restarted}",
                args.resource
            );
            let next = match refused {
                true => "fix what the nodes report, and start the unreachable ones",
                false if silent == 0 => remedy::next_step(availability),
                false => "start the unreachable nodes",
            };
            Err(Failure::new(Exit::NoQuorum, what).next(remedy.unwrap_or(next)))
        }
        _ => Ok(Exit::Ok),
    }
}

fn node_status(report: NodeReport<Result<Inspection, NodeError>>) -> NodeStatus {
    let node = report.address;
    match report.answer {
        Ok(inspection) => NodeStatus {
            node,
            state: if inspection.holder.is_some() { "held" } else { "free" },
            remaining_ms: inspection.remaining.map(output::millis),
            owner: inspection.holder,
            number: inspection.counter,
            epoch: inspection.record.epoch,
            empty: inspection.record.epoch.is_none(),
            joining: inspection.rejoining,
            rejoin_in_ms: inspection.rejoin_in.map(output::millis),
            restarts_seen: inspection.restarts_seen,
            error: None,
        },
        Err(error) => NodeStatus {
            node,
            state: match &error {
                NodeError::NotALock(_) => NOT_A_LOCK,
                error if error.is_permanent() => "refused",
                _ => "unreachable",
            },
            owner: None,
            remaining_ms: None,
            number: None,
            epoch: None,
            empty: false,
            joining: false,
            rejoin_in_ms: None,
            restarts_seen: true,
            error: Some(error.to_string()),
        },
    }
}

/// The state of a node whose key holds other data.
const NOT_A_LOCK: &str = "not a lock";

impl NodeStatus {
    /// Whether the node gave no answer.
    fn is_silent(&self) -> bool {
        self.error.is_some() && self.state != NOT_A_LOCK
    }
}

fn print(status: &Status, mode: ModeArg, availability: Option<Availability>) {
    let mut table = output::table(&["node", "lock", "owner", "left", "counter", "epoch"]);
    // Do not wrap cells, because users copy and search their values.
    table.set_content_arrangement(comfy_table::ContentArrangement::Disabled);
    let text = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    for node in &status.nodes {
        let state = match (&node.error, node.empty) {
            (Some(error), _) => output::escaped(error),
            (None, true) if mode == ModeArg::Fenced => {
                format!("{}; {}", node.state, if node.joining { "joining" } else { "empty" })
            }
            (None, false) if node.rejoin_in_ms.is_some() => format!("{}; quarantine", node.state),
            (None, _) => node.state.to_owned(),
        };
        let left = node.remaining_ms.map_or("-".to_owned(), |left| format!("{left} ms"));
        let owner = output::escaped(node.owner.as_deref().unwrap_or("-"));
        table.add_row([node.node.clone(), state, owner, left, text(node.number), text(node.epoch)]);
    }
    output::line(table);
    let Status { resource, state, remaining_ms, held_on, needed, nodes, .. } = status;
    let resource = output::escaped(resource);
    let quorum_summary = format!("{held_on} of {} nodes, {needed} make a quorum", nodes.len());
    match (state.as_str(), remaining_ms) {
        ("held", Some(left)) => {
            output::line(format_args!("{resource}: held on {quorum_summary}; {left} ms left"))
        }
        ("held", None) => output::line(format_args!(
            "{resource}: held on {quorum_summary}, indefinitely: the keys have no TTL"
        )),
        ("free", _) if !status.readers.is_empty() => {
            output::line(format_args!("{resource}: held by readers only"))
        }
        ("free", _) if *held_on > 0 => {
            output::line(format_args!(
                "{resource}: free; one owner's key on {quorum_summary}: an attempt in progress, or an interrupted one"
            ));
        }
        (state, _) => output::line(format_args!("{resource}: {state} ({quorum_summary})")),
    }
    let now = clock::wall();
    if status.holder != Holder::default() {
        let (holder, since) = status.holder.display_parts(now);
        output::line(format_args!("holder: {holder}, since {since}"));
    }
    readers::print(&status.readers);
    if status.state == "held" && !status.readers.is_empty() {
        output::line(format_args!(
            "a writer holds this lock while it waits for the readers; a plain lock ignores them"
        ));
    }
    print_waiters(&status.waiters, now);
    if let Some((who, since)) = status.broken.as_ref().map(|broken| broken.display_parts(now)) {
        output::line(format_args!("last broken by {who}, {since}"));
    }
    if mode == ModeArg::Fenced {
        print_node_notes(nodes, availability);
    }
}

/// Prints a note and the next step for nodes that grant no locks, or whose restarts cannot be detected.
fn print_node_notes(nodes: &[NodeStatus], availability: Option<Availability>) {
    let mut notes = BTreeMap::<String, Vec<&str>>::new();
    for node in nodes {
        let restart_warning = "votes after a restart even if it lost data, because restarts cannot be seen. Grant INFO to this user \
                      in the node's ACL";
        let waiting = node.rejoin_in_ms.map(|wait| {
            let vote =
                remedy::describe_unavailable_node(!node.empty, Duration::from_millis(wait), availability);
            match node.joining {
                _ if !node.empty || remedy::is_blocked(availability) => vote,
                true => format!("{vote}. Any client completes the rejoin, as does redfence join"),
                false => format!(
                    "{vote}. The next client that wants a lock starts the rejoin; redfence join does it now"
                ),
            }
        });
        for note in waiting.into_iter().chain((!node.restarts_seen).then(|| restart_warning.to_owned())) {
            notes.entry(note).or_default().push(&node.node);
        }
    }
    for (note, named) in notes {
        output::line(format_args!("{}: {note}", named.join(", ")));
    }
}
