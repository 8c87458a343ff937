//! Exports a simulated run as a trace for the explorer (`model/trace/README.md`).
//!
//! A trace shows one lock: its attempts, the nodes' replies, the accesses to its counter, and every fault.

use std::collections::BTreeMap;

use redfence_proto::redlock::{Input, Operation, Output, Reply, invariants};
use redfence_proto::{Event, Owner};
use redfence_testing::recording::{add_message, add_step};
use redfence_testing::resp::Frame;
use redfence_testing::trace::{
    Assumption, Clock, Lane, LaneKind, Mark, MarkKind, Moment, RESOURCE, SCHEMA, Step, Trace, Unit,
};

use crate::timeline::Timeline;
use crate::world::capture::ServedRequest;
use crate::world::clock::micros;
use crate::world::counter_store::{StoreAccess, StoreReply, StoreRequest};
use crate::world::log::{LogEntry, LogEvent};
use crate::world::{Host, World, WorldConfig};

pub(crate) struct ExportOptions<'a> {
    pub(crate) scenario: String,
    /// A one-sentence description of the trace.
    pub(crate) description: String,
    pub(crate) assumptions: Vec<(&'static str, String)>,
    pub(crate) lock_name: &'a str,
    /// Only this many entries from the end of the log are exported.
    pub(crate) max_entries: usize,
}

/// Converts the end of a log to a trace.
pub(crate) fn trace(entries: &[LogEntry], world: &World, options: &ExportOptions<'_>) -> Trace {
    let from = entries.len().saturating_sub(options.max_entries);
    // Within a step, the log lists one host after another. No message takes less than a step, so a stable
    // sort by time preserves causality.
    let mut in_order: Vec<&LogEntry> = entries.iter().collect();
    in_order.sort_by_key(|entry| entry.at);
    let mut exporter = Exporter {
        world_config: world.config,
        timeline: Timeline::new(entries, world, options.lock_name),
        lock_name: options.lock_name,
        is_exporting: false,
        trace: empty_trace(world, options),
        requests_in_flight: BTreeMap::new(),
        replies_in_flight: BTreeMap::new(),
        open_step: None,
        lost_update: false,
    };
    exporter.trace.start = exporter.timeline.at(0);
    for (index, entry) in in_order.into_iter().enumerate() {
        if index == from {
            exporter.trace.start = exporter.moment(entry.at);
            exporter.is_exporting = true;
        }
        exporter.timeline.observe(entry);
        exporter.export(entry);
    }
    let mut trace = exporter.trace;
    // Drop the messages that were sent before the exported part, unless they end within it.
    trace
        .messages
        .retain(|message| message.sent > 0 || message.arrives.or(message.lost).is_some_and(|end| end > 0));
    trace
}

fn empty_trace(world: &World, options: &ExportOptions<'_>) -> Trace {
    let lock = world.config.lock;
    let ttl = redfence_proto::Ttl::from_duration(lock.ttl);
    let lane = |id: String, kind| Lane { id, kind };
    let workers = world.workers().map(|host| lane(host.to_string(), LaneKind::Client));
    let nodes = world.node_hosts().map(|host| lane(host.to_string(), LaneKind::Node));
    let rest = [lane(RESOURCE.into(), LaneKind::Resource)];
    let assumption =
        |(name, value): &(&str, String)| Assumption { name: (*name).into(), value: value.clone() };
    Trace {
        schema: SCHEMA.into(),
        scenario: options.scenario.clone(),
        shows: options.description.clone(),
        mutant: None,
        assumptions: options.assumptions.iter().map(assumption).collect(),
        settings: None,
        clock: Clock {
            unit: Unit::Microsecond,
            ttl: Some(micros(lock.ttl)),
            margin: ttl.map(|ttl| micros(lock.drift.margin(ttl))),
        },
        lanes: workers.chain(nodes).chain(rest).collect(),
        start: Moment::default(),
        steps: Vec::new(),
        messages: Vec::new(),
    }
}

/// A trace step that the next log entry may continue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OpenStep {
    /// A session has received an input. Its outputs belong to the same step.
    Session(Owner),
    /// A node has read a request. Its reply belongs to the same step.
    Node(Host, (u64, u64)),
}

struct Exporter<'a> {
    world_config: WorldConfig,
    timeline: Timeline<'a>,
    lock_name: &'a str,
    /// Whether the exported part of the log has been reached.
    is_exporting: bool,
    trace: Trace,
    /// The index in the trace of each request in flight, by its [`request_key`].
    requests_in_flight: BTreeMap<(Owner, Host, String), usize>,
    /// The index in the trace of each reply in flight.
    replies_in_flight: BTreeMap<(Owner, Host), usize>,
    open_step: Option<OpenStep>,
    lost_update: bool,
}

impl Exporter<'_> {
    fn moment(&self, at: u64) -> Moment {
        let mut moment = self.timeline.at(at);
        if self.lost_update {
            moment.violated.push("no-lost-update".into());
        }
        moment
    }

    fn export(&mut self, entry: &LogEntry) {
        let LogEntry { at, host, event } = entry;
        let before = self.open_step.take();
        match event {
            LogEvent::Fault(text) => self.fault(*at, *host, text),
            LogEvent::Paused(pause) => {
                let clock = if pause.stops_clock { ", clock too" } else { "" };
                let text = format!("paused at {:?} for {}ms{clock}", pause.point, pause.micros / 1_000);
                self.fault(*at, *host, &text);
            }
            LogEvent::Crashed => self.fault(*at, *host, "crashes"),
            LogEvent::Wiped => self.fault(*at, *host, "has lost its data"),
            LogEvent::DumpLoaded => self.fault(*at, *host, "has older data"),
            LogEvent::CopyOf(_) => self.fault(*at, *host, "starts as a copy"),
            LogEvent::ReplicationIdChanged => self.fault(*at, *host, "has a new replication ID"),
            LogEvent::Evicted { lock, record } => {
                let text = match (lock, record) {
                    (Some(_), true) => "drops a lock and its record",
                    (Some(_), false) => "drops a lock",
                    (None, _) => "drops its record",
                };
                self.fault(*at, *host, text);
            }
            LogEvent::Restarted => self.step(*at, format!("{host} restarts"), Vec::new()),
            LogEvent::Note(text) => self.step(*at, format!("{host}: {text}"), Vec::new()),
            LogEvent::UpdateDone(number) => {
                self.step(*at, format!("{host}: update {number} is done"), Vec::new())
            }
            LogEvent::Start { owner, lock_name, .. } if lock_name == self.lock_name => {
                let marks = vec![mark(*host, MarkKind::Begins, "begins")];
                self.step(*at, format!("{host} begins an attempt, as {}", owner.short()), marks);
                self.open_step = Some(OpenStep::Session(*owner));
            }
            LogEvent::Input { owner, input, .. } if self.timeline.attempt(*owner).is_some() => {
                self.input(*at, *host, *owner, *input);
            }
            LogEvent::Outputs { owner, outputs } if self.timeline.attempt(*owner).is_some() => {
                if before != Some(OpenStep::Session(*owner)) {
                    self.step(*at, format!("{host} checks its clock"), Vec::new());
                }
                self.outputs(*at, *host, *owner, outputs);
            }
            LogEvent::Served(served) => self.served(*at, *host, served, before),
            LogEvent::StoreAccess(access) if access.key == self.lock_name => self.access(*at, access),
            LogEvent::Start { .. }
            | LogEvent::Input { .. }
            | LogEvent::Outputs { .. }
            | LogEvent::StoreAccess(_)
            | LogEvent::ValidityReported { .. }
            | LogEvent::Revoking(_)
            | LogEvent::Revoked(_)
            | LogEvent::DumpSaved(_)
            | LogEvent::NotificationFault(_)
            | LogEvent::Declined(_)
            | LogEvent::LossReported { .. }
            | LogEvent::ClockRead(_) => {}
        }
    }

    fn step_number(&self) -> usize {
        self.trace.steps.len()
    }

    fn step(&mut self, at: u64, sentence: String, marks: Vec<Mark>) {
        if !self.is_exporting {
            return;
        }
        let after = self.moment(at);
        let fault = marks.iter().any(|mark| mark.kind == MarkKind::Fault);
        add_step(&mut self.trace, sentence, fault, marks, after);
    }

    /// Appends text and marks to the last step.
    fn extend_step(&mut self, at: u64, text: &str, marks: Vec<Mark>) {
        let Some(Step { sentence, marks: before, .. }) = self.trace.steps.pop() else { return };
        self.step(at, sentence + text, before.into_iter().chain(marks).collect());
    }

    fn fault(&mut self, at: u64, host: Host, text: &str) {
        self.step(at, format!("{host}: {text}"), vec![mark(host, MarkKind::Fault, text)]);
    }

    fn input(&mut self, at: u64, host: Host, owner: Owner, input: Input) {
        match input {
            // A timer becomes a step only if it produces outputs.
            Input::Wake => return,
            Input::Reply { node, reply, .. } => {
                let node = self.world_config.node(host, node);
                self.step(at, format!("{host} receives from {node}: {reply}"), Vec::new());
                self.record_delivery(owner, node, reply);
            }
            Input::Release => {
                let marks = vec![mark(host, MarkKind::Ends, "releases")];
                self.step(at, format!("{host} releases"), marks);
            }
            Input::Extend { .. } => self.step(at, format!("{host} requests an extension"), Vec::new()),
            _ => self.step(at, format!("{host} notes: {input}"), Vec::new()),
        }
        self.open_step = Some(OpenStep::Session(owner));
    }

    fn record_delivery(&mut self, owner: Owner, node: Host, reply: Reply) {
        let number = self.step_number();
        let in_flight = self.replies_in_flight.remove(&(owner, node));
        let message = if reply == Reply::Unknown {
            let request = self
                .requests_in_flight
                .keys()
                .find(|(sender, at, _)| (*sender, *at) == (owner, node))
                .cloned();
            in_flight.or_else(|| self.requests_in_flight.remove(&request?))
        } else {
            in_flight
        };
        let Some(message) = message.and_then(|index| self.trace.messages.get_mut(index)) else { return };
        match reply {
            Reply::Unknown => message.lost = Some(number),
            _ => message.arrives = Some(number),
        }
    }

    fn outputs(&mut self, at: u64, host: Host, owner: Owner, outputs: &[Output]) {
        let text: Vec<String> = outputs.iter().map(ToString::to_string).collect();
        let marks = outputs.iter().filter_map(|output| match output {
            Output::Event(Event::Acquired { .. }) => Some(mark(host, MarkKind::Wins, "has the lock")),
            Output::Event(Event::Failed(reason)) => Some(mark(host, MarkKind::Fails, &reason.to_string())),
            Output::Event(Event::Lost(reason)) => Some(mark(host, MarkKind::Ends, &reason.to_string())),
            _ => None,
        });
        self.extend_step(at, &format!("; {}", text.join("; ")), marks.collect());
        for output in outputs {
            if let Output::Send { to, operation, .. } = output {
                for node in to.iter() {
                    let node = self.world_config.node(host, node);
                    let message = self.send(host, node, operation.to_string(), false);
                    self.requests_in_flight.insert((owner, node, request_key(*operation)), message);
                }
            }
        }
    }

    fn send(&mut self, from: Host, to: Host, label: String, is_reply: bool) -> usize {
        add_message(&mut self.trace, from.to_string(), to.to_string(), label, is_reply)
    }

    fn served(&mut self, at: u64, node: Host, served: &ServedRequest, before: Option<OpenStep>) {
        let Some(request) = served.call.operation() else { return };
        let owner = request.owner();
        let Some((worker, _)) = self.timeline.attempt(owner) else { return };
        let this_step = OpenStep::Node(node, served.id);
        let Some(reply) = &served.reply else {
            self.step(at, format!("{node} reads from {worker}: {request}"), Vec::new());
            let number = self.step_number();
            if let Some(message) = self.requests_in_flight.remove(&(owner, node, request_key(request))) {
                self.trace.messages[message].arrives = Some(number);
            }
            self.open_step = Some(this_step);
            return;
        };
        let text = reply_label(reply);
        match before == Some(this_step) {
            true => self.extend_step(at, &format!("; answers {text}"), Vec::new()),
            false => self.step(at, format!("{node} answers {worker}: {text}"), Vec::new()),
        }
        // After `NOSCRIPT` the client resends the script's text, and the session never sees this reply.
        if !matches!(reply, Frame::Error(text) if text.starts_with("NOSCRIPT")) {
            let message = self.send(node, worker, text, true);
            self.replies_in_flight.insert((owner, node), message);
        }
    }

    fn access(&mut self, at: u64, access: &StoreAccess) {
        let from = access.from.map_or_else(|| "somebody".to_owned(), |from| from.to_string());
        let token = access.token.map_or_else(String::new, |token| format!(" with token {token}"));
        let lost = match access.request {
            StoreRequest::Write { base, .. } if access.reply == StoreReply::Applied && !access.repeated => {
                invariants::no_lost_update(base, access.version).is_err()
            }
            _ => false,
        };
        self.lost_update |= lost;
        let (action, outcome) = (
            if matches!(access.request, StoreRequest::Read) { "reads" } else { "writes" },
            match access.reply {
                StoreReply::Fenced => "rejected: a larger token has been seen".to_owned(),
                StoreReply::Value { value, .. } => format!("it is {value}"),
                StoreReply::Applied if access.repeated => "it was done already".to_owned(),
                StoreReply::Applied if lost => "done, AND ANOTHER CLIENT'S UPDATE IS LOST".to_owned(),
                StoreReply::Applied => "done".to_owned(),
            },
        );
        let kind = match (access.reply, lost) {
            (StoreReply::Fenced, _) => Some((MarkKind::Refused, "refused")),
            (_, true) => Some((MarkKind::Violation, "an update is lost")),
            _ => None,
        };
        let marks = kind.map(|(kind, text)| Mark { lane: RESOURCE.into(), kind, text: text.into() });
        self.step(at, format!("{from} {action}{token}: {outcome}"), marks.into_iter().collect());
        if access.from.is_some() && self.is_exporting {
            let message =
                add_message(&mut self.trace, from, RESOURCE.into(), format!("{action}{token}"), false);
            self.trace.messages[message].arrives = Some(self.step_number());
        }
    }
}

fn mark(host: Host, kind: MarkKind, text: &str) -> Mark {
    let lane = if host == Host::Store { RESOURCE.to_owned() } else { host.to_string() };
    Mark { lane, kind, text: text.to_owned() }
}

/// A short label for a reply.
fn reply_label(frame: &Frame) -> String {
    match frame {
        Frame::Simple(text) | Frame::Error(text) => text.clone(),
        Frame::Int(number) => number.to_string(),
        Frame::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Frame::Array(items) => items.iter().map(reply_label).collect::<Vec<_>>().join(" "),
        Frame::Null => "nothing".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Identifies a request at both ends. A batch carries a release without its tombstone.
fn request_key(operation: Operation) -> String {
    match operation {
        Operation::End { owner, .. } => Operation::Release { owner }.to_string(),
        _ => operation.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use redfence_testing::trace::Trace;

    use super::*;
    use crate::harness::{Harness, SECOND};
    use crate::swarm;
    use crate::swarm::config::{RunConfig, Strategy};

    fn json_round_trip(trace: &Trace) -> Trace {
        let text = serde_json::to_string(trace).expect("it can be written");
        let read: Trace = serde_json::from_str(&text).expect("it can be read");
        assert_eq!(&read, trace);
        read
    }

    fn options(lock_name: &str, max_entries: usize) -> ExportOptions<'_> {
        let (scenario, description) = ("test".to_owned(), "whether a history can be exported".to_owned());
        ExportOptions { scenario, description, assumptions: Vec::new(), lock_name, max_entries }
    }

    /// The trace shows who the two holders are, when they overlap, and that the first has lost a key.
    #[test]
    fn two_holders_can_be_seen_in_a_trace() {
        let mut harness = Harness::new(3, 2);
        let ttl = SECOND * 10;
        let clients = [(); 2].map(|()| harness.client(move |builder| builder.ttl(ttl)));
        for (client, unreachable) in clients.iter().zip([2, 1]) {
            harness.warm_up(client, ttl);
            harness.world.refuse(client.host, unreachable, true);
        }
        for client in &clients {
            let acquisition = client.start(async |caller| {
                let guard = caller.locks.lock("job").await.expect("a quorum is free");
                tokio::spawn(async move { guard.lost().await });
            });
            harness.finish(&acquisition);
            if client.host == Host::Worker(0) {
                harness.world.log_fault(Host::Node(0), format!("clock steps by {ttl:?}"));
                harness.world.clock(Host::Node(0)).jump(ttl.as_micros() as i64);
            }
        }
        let entries = harness.world.log.take();
        let trace = json_round_trip(&trace(&entries, &harness.world, &options("job", usize::MAX)));
        let first = trace.first_violation().expect("two holders");
        let (before, moment) = (trace.moment(first - 1), trace.moment(first));
        let holders = |moment: &Moment| moment.clients.iter().filter(|client| client.in_validity).count();
        assert_eq!(
            (holders(before), holders(moment), &moment.violated[..]),
            (1, 2, &["mutual-exclusion".to_owned()][..])
        );
        let step = &trace.steps[first - 1];
        assert!(
            step.marks.iter().any(|mark| mark.kind == MarkKind::Wins && mark.lane == "worker-1"),
            "{step:?}"
        );
        let keys: Vec<_> =
            moment.nodes.iter().map(|node| node.key.as_ref().map(|key| key.client.as_str())).collect();
        assert_eq!(
            keys,
            [Some("worker-1"), Some("worker-0"), Some("worker-1")],
            "node 0 has forgotten worker-0"
        );
        assert!(trace.steps.iter().any(|step| step.fault && step.sentence.contains("clock steps")));
        let replies = trace.messages.iter().filter(|message| message.answer && message.arrives.is_some());
        let recipients: Vec<_> = replies.map(|message| message.to.as_str()).collect();
        // Only node 0 has counted the first grant, so the second holder also writes its token back.
        let expected = [["worker-0"; 2], ["worker-1"; 2], ["worker-1"; 2]].concat();
        assert_eq!(recipients, expected, "two grants each, and two confirmations");
    }

    /// Every lane and step that the trace refers to exists, and time never decreases.
    #[test]
    fn the_end_of_a_random_run_exports_as_a_consistent_trace() {
        let (run, world) = swarm::run_with_world(&RunConfig::new(3, Strategy::Fenced));
        let trace = json_round_trip(&trace(&run.entries, &world, &options("counter-0", 2_000)));
        assert!(trace.steps.len() > 50 && trace.steps.len() <= 2_000, "{} steps", trace.steps.len());
        let lane = |id: &str| trace.lanes.iter().any(|lane| lane.id == id);
        for message in &trace.messages {
            assert!(lane(&message.from) && lane(&message.to), "{message:?}");
            let ends = message.arrives.or(message.lost).unwrap_or(trace.steps.len());
            assert!(message.sent <= ends && ends <= trace.steps.len(), "{message:?}");
        }
        assert!(trace.steps.iter().flat_map(|step| &step.marks).all(|mark| lane(&mark.lane)));
        let times: Vec<u64> = trace.moments().map(|moment| moment.at).collect();
        assert!(times.is_sorted(), "{times:?}");
        let wins = trace.steps.iter().flat_map(|step| &step.marks).filter(|mark| mark.kind == MarkKind::Wins);
        assert!(
            wins.count() > 0 && trace.moments().any(|moment| moment.clients.iter().any(|c| c.in_validity))
        );
    }
}
