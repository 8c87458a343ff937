//! A live run as a trace, in the format that the explorer draws.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use redfence_proto::node::keys::{Keys, NODE_RECORD};
use redfence_proto::redlock::{Operation, Reply};
use redfence_proto::{FencingToken, Owner};
use redfence_testing::recording::{add_message, add_step};
use redfence_testing::trace::{
    Assumption, Client, Clock, Key, Mark, MarkKind, Moment, Node, Resource, SCHEMA, Trace, Unit,
};

use crate::replay::client::{ClientStatus, LOCK_NAME};
use crate::replay::counter::{AccessOutcome, FencedCounter};
use crate::replay::decode::{reply_label, request_label};
use crate::replay::support::{Cluster, RedisServer};

/// The indexes of a client and a node.
type Link = (usize, usize);

/// The description of one replayed step, for the trace.
pub(crate) struct StepReport {
    sentence: String,
    marks: Vec<Mark>,
    started_client: Option<usize>,
    executed: Option<(Link, Operation, Reply)>,
    /// The link on which a reply was delivered.
    delivered: Option<Link>,
}

impl StepReport {
    pub(crate) fn new(sentence: String) -> Self {
        Self { sentence, marks: Vec::new(), started_client: None, executed: None, delivered: None }
    }

    pub(crate) fn begins(self, client: usize) -> Self {
        Self { started_client: Some(client), ..self }
    }

    pub(crate) fn delivered(self, client: usize, node: usize) -> Self {
        Self { delivered: Some((client, node)), ..self }
    }

    pub(crate) fn executed(
        self,
        client: usize,
        node: usize,
        operation: Operation,
        reply: Reply,
        was_delivered: bool,
    ) -> Self {
        let link = (client, node);
        Self { executed: Some((link, operation, reply)), delivered: was_delivered.then_some(link), ..self }
    }

    pub(crate) fn fault(self, node: usize, text: &str) -> Self {
        self.fault_of(format!("node {node}"), text)
    }

    pub(crate) fn fault_of(self, lane: String, text: &str) -> Self {
        self.mark(lane, MarkKind::Fault, text)
    }

    pub(crate) fn lost_key(self, is_lost: bool, node: usize) -> Self {
        if is_lost {
            self.mark(format!("node {node}"), MarkKind::Violation, "another owner's key is lost")
        } else {
            self
        }
    }

    pub(crate) fn access(client: usize, sentence: String, access: AccessOutcome) -> Self {
        let lane = lane(client);
        match access {
            AccessOutcome::Done => Self::new(sentence),
            AccessOutcome::LostUpdate(violation) => Self::new(format!("{sentence}: {violation}")).mark(
                lane,
                MarkKind::Violation,
                "an update is lost",
            ),
            AccessOutcome::Refused => Self::new(format!("{sentence}: rejected, its token is stale")).mark(
                lane,
                MarkKind::Refused,
                "refused",
            ),
        }
    }

    fn mark(mut self, lane: String, kind: MarkKind, text: &str) -> Self {
        self.marks.push(Mark { lane, kind, text: text.into() });
        self
    }
}

pub(crate) struct Recorder {
    trace: Trace,
    /// The client and the attempt number of each owner.
    owners: HashMap<Owner, (usize, u64)>,
    attempts: Vec<u64>,
    started_at: Vec<Duration>,
    just_started: Option<usize>,
    /// Requests seen at each interceptor so far.
    arrived: Vec<Vec<usize>>,
    /// The requests in flight on each link, as indexes into the trace's messages.
    requests: HashMap<Link, Vec<usize>>,
    replies: HashMap<Link, Vec<usize>>,
}

impl Recorder {
    pub(crate) fn new(model: &Trace, ttl: Duration, margin: Duration) -> Self {
        let mut assumptions = model.assumptions.clone();
        assumptions.push(Assumption { name: "run".into(), value: "real redis-server processes".into() });
        let trace = Trace {
            schema: SCHEMA.into(),
            scenario: format!("{} on real nodes", model.scenario),
            shows: model.shows.clone(),
            mutant: model.mutant.clone(),
            assumptions,
            settings: model.settings,
            clock: Clock { unit: Unit::Microsecond, ttl: Some(micros(ttl)), margin: Some(micros(margin)) },
            lanes: model.lanes.clone(),
            start: Moment::default(),
            steps: Vec::new(),
            messages: Vec::new(),
        };
        let clients = model.start.clients.len();
        Self {
            trace,
            owners: HashMap::new(),
            attempts: vec![0; clients],
            started_at: vec![Duration::ZERO; clients],
            just_started: None,
            arrived: vec![vec![0; model.start.nodes.len()]; clients],
            requests: HashMap::new(),
            replies: HashMap::new(),
        }
    }

    pub(crate) fn begin(&mut self, start: Moment) {
        self.trace.start = start;
    }

    /// Records the owner value of the attempt that the client has just started.
    pub(crate) fn register_owner(&mut self, owner: Owner, client: usize) {
        if !self.owners.contains_key(&owner) {
            self.attempts[client] += 1;
            self.owners.insert(owner, (client, self.attempts[client]));
            self.just_started = Some(client);
        }
    }

    pub(crate) fn step(&mut self, report: StepReport, fault: bool, after: Moment, arrived: Vec<Vec<usize>>) {
        let before = self.trace.moment(self.trace.steps.len());
        let mut marks = report.marks.clone();
        if let Some(client) = report.started_client {
            marks.push(Mark { lane: lane(client), kind: MarkKind::Begins, text: "begins".into() });
        }
        for (old, new) in before.clients.iter().zip(&after.clients) {
            let (kind, text) = match (old.in_validity, new.in_validity) {
                (false, true) => (MarkKind::Wins, "has the lock"),
                (true, false) => (MarkKind::Ends, "no longer holds"),
                _ => continue,
            };
            marks.push(Mark { lane: new.lane.clone(), kind, text: text.into() });
        }
        for (old, new) in before.nodes.iter().zip(&after.nodes) {
            let Some(key) = old.key.as_ref().filter(|_| new.key.is_none()) else { continue };
            let text = format!("{}'s key gone", key.client);
            marks.push(Mark { lane: new.lane.clone(), kind: MarkKind::KeyEnds, text });
        }
        add_step(&mut self.trace, report.sentence.clone(), fault, marks, after);
        self.messages(&report, arrived);
    }

    /// Records the messages that the latest step sent or delivered.
    fn messages(&mut self, report: &StepReport, arrived: Vec<Vec<usize>>) {
        let trace = &mut self.trace;
        let number = trace.steps.len();
        if let Some(link) = report.delivered
            && let Some(index) = pop(&mut self.replies, link)
        {
            trace.messages[index].arrives = Some(number);
        }
        for (client, now) in arrived.iter().enumerate() {
            for (node, now) in now.iter().enumerate() {
                for _ in self.arrived[client][node]..*now {
                    let label = if report.started_client == Some(client) { "lock?" } else { "release" };
                    let index = add_message(trace, lane(client), format!("node {node}"), label.into(), false);
                    self.requests.entry((client, node)).or_default().push(index);
                }
            }
        }
        self.arrived = arrived;
        if let Some((link, request, reply)) = report.executed {
            if let Some(index) = pop(&mut self.requests, link) {
                trace.messages[index].arrives = Some(number);
                trace.messages[index].label = request_label(request).into();
            }
            let index =
                add_message(trace, format!("node {}", link.1), lane(link.0), reply_label(reply), true);
            self.replies.entry(link).or_default().push(index);
        }
    }

    pub(crate) fn finish(self) -> Trace {
        self.trace
    }

    /// The current state of all clients and nodes.
    pub(crate) fn moment(
        &mut self,
        status: &[ClientStatus],
        frozen: &[bool],
        counter: &FencedCounter,
        nodes: &Cluster,
        violated: BTreeSet<String>,
        at: Duration,
    ) -> Moment {
        if let Some(client) = self.just_started.take() {
            self.started_at[client] = at;
        }
        let clients = status.iter().zip(frozen).enumerate().map(|(id, (status, frozen))| {
            let outdated = counter.is_outdated(id);
            client(id, status, *frozen, outdated, at.saturating_sub(self.started_at[id]))
        });
        Moment {
            at: micros(at),
            clients: clients.collect(),
            nodes: nodes.iter().enumerate().map(|(id, node)| self.node(id, node)).collect(),
            operators: Vec::new(),
            resource: Some(Resource { mark: counter.max_token() }),
            violated: violated.into_iter().collect(),
        }
    }

    fn node(&self, id: usize, server: &RedisServer) -> Node {
        let field = Keys::new("", LOCK_NAME).slot.to_string();
        let mut pipeline = redis::pipe();
        pipeline.cmd("GET").arg(LOCK_NAME).cmd("PTTL").arg(LOCK_NAME);
        pipeline.cmd("HMGET").arg(NODE_RECORD).arg(&[field.as_str(), "vote", "floor", "high"]);
        type NodeReplies = (Option<String>, i64, (Option<u64>, Option<u64>, Option<u64>, Option<u64>));
        let (owner, left, (slot_counter, epoch, floor, high)): NodeReplies =
            pipeline.query(&mut server.connection()).expect("the node answers");
        let key = owner.map(|text| {
            let owner: Owner = text.parse().expect("an owner value");
            let (client, attempt) = self.owners.get(&owner).copied().expect("of a client of this replay");
            Key { client: lane(client), attempt, left: u64::try_from(left).ok().map(|left| left * 1_000) }
        });
        let number = slot_counter.or(floor).unwrap_or(0);
        let held = key.as_ref().map_or("no key".to_owned(), |key| format!("key {}'s", key.client));
        Node {
            lane: format!("node {id}"),
            words: format!("{held}, counter {number}"),
            key,
            number,
            largest: high.unwrap_or(0),
            epoch,
            joining: None,
            silent: 0,
        }
    }
}

fn client(id: usize, status: &ClientStatus, frozen: bool, outdated: bool, clock: Duration) -> Client {
    let held = status.lease.as_ref().filter(|lease| lease.is_held());
    let token = status.lease.as_ref().and_then(redfence::Lease::token).map(FencingToken::get);
    let activity = match (status, held) {
        (_, Some(_)) => "holding",
        (ClientStatus { lease: Some(_), .. }, None) => "no longer holds",
        (ClientStatus { failed: Some(_), .. }, None) => "has failed",
        (ClientStatus { attempts: 0, .. }, None) => "idle",
        _ => "waiting for the lock",
    };
    let token_text = token.map_or(String::new(), |token| format!(", token {token}"));
    Client {
        lane: lane(id),
        words: format!("{activity}{token_text}"),
        does: activity.into(),
        attempt: status.attempts,
        token,
        clock: i64::try_from(micros(clock)).unwrap_or(i64::MAX),
        pace: if frozen { "paused" } else { "running" }.into(),
        holds: held.is_some(),
        in_validity: held.is_some(),
        validity_left: held.map(|lease| micros(lease.remaining())),
        outdated,
    }
}

fn pop(waiting: &mut HashMap<Link, Vec<usize>>, link: Link) -> Option<usize> {
    let waiting = waiting.get_mut(&link)?;
    (!waiting.is_empty()).then(|| waiting.remove(0))
}

/// The client's name in a trace: A, B and so on.
fn lane(client: usize) -> String {
    u8::try_from(client).map_or_else(|_| client.to_string(), |client| char::from(b'A' + client).into())
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
