//! The trace format: a run's steps, messages, leases and lock keys.
//!
//! The format is described in `model/trace/README.md`. The model, the simulation and the live tests all
//! write it, and the explorer draws it.

mod difference;
mod renamed;
mod settings;

pub use settings::{Fence, Protocol, Settings};

use serde::{Deserialize, Serialize};

/// Name and version of the format.
pub const SCHEMA: &str = "redfence.trace/1";

/// The lane of the guarded resource.
pub const RESOURCE: &str = "resource";

/// A recorded run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trace {
    /// The format's identifier, [`SCHEMA`].
    pub schema: String,
    /// The name of the scenario, simulation or live run.
    pub scenario: String,
    /// What the scenario demonstrates, in one sentence.
    pub shows: String,
    /// The active mutant of the protocol, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(alias = "edit")]
    pub mutant: Option<String>,
    /// The run's assumptions, as text.
    pub assumptions: Vec<Assumption>,
    /// The assumptions that a replay needs, as data; only in traces of the model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    /// The trace's time unit, TTL and drift margin.
    pub clock: Clock,
    /// The participants, in drawing order.
    pub lanes: Vec<Lane>,
    /// The initial state.
    pub start: Moment,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The messages, in the order of sending.
    pub messages: Vec<Message>,
}

/// A named assumption of a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Assumption {
    /// The topic, such as `faults`.
    pub name: String,
    /// What is assumed.
    pub value: String,
}

/// The trace's time unit, TTL and drift margin.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Clock {
    /// The unit of all times in the trace.
    pub unit: Unit,
    /// The TTL of a lock key.
    pub ttl: Option<u64>,
    /// The margin that holders subtract from the TTL for clock drift.
    pub margin: Option<u64>,
}

/// A unit of time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unit {
    /// The run is untimed: a key may expire at any moment.
    None,
    /// One tick of the model's clock.
    Tick,
    /// For simulations and live runs.
    Microsecond,
}

/// A participant in a run, drawn as one column of the diagram.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lane {
    /// The name by which the rest of the trace refers to this lane.
    pub id: String,
    /// The participant's role.
    pub kind: LaneKind,
}

/// The participant's role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LaneKind {
    /// A client that competes for the lock.
    Client,
    /// A node that stores lock keys.
    Node,
    /// A joiner, which runs a bootstrap or a rejoin.
    Operator,
    /// What the lock protects.
    Resource,
}

/// The state of all participants between two steps.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Moment {
    /// The true time since the start of the run.
    pub at: u64,
    /// The clients.
    pub clients: Vec<Client>,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The joiners, which run bootstraps and rejoins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<Operator>,
    /// The protected resource, if the run has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<Resource>,
    /// The scenario's invariants that are false in this state.
    #[serde(deserialize_with = "renamed::properties")]
    pub violated: Vec<String>,
}

/// A client at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Client {
    /// The ID of the client's lane.
    pub lane: String,
    /// A short summary of the client's state.
    pub words: String,
    /// The client's current activity, as text.
    pub does: String,
    /// The number of attempts that the client has begun.
    pub attempt: u64,
    /// The token of the current attempt.
    pub token: Option<u64>,
    /// The time since the attempt began, by the client's clock.
    pub clock: i64,
    /// `running`, `paused` or `stopped` (its clock stands still too).
    pub pace: String,
    /// Whether the client's session reports the lock as held.
    pub holds: bool,
    /// Whether the client holds a lease that is valid by its own clock.
    #[serde(alias = "believes")]
    pub in_validity: bool,
    /// The remaining validity by the client's clock; `None` in an untimed run.
    #[serde(alias = "belief_left")]
    pub validity_left: Option<u64>,
    /// Whether the value has been overwritten since this client read it.
    pub outdated: bool,
}

/// A node at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Node {
    /// The ID of the node's lane.
    pub lane: String,
    /// A short summary of the node's state.
    pub words: String,
    /// The lock key, if there is one.
    pub key: Option<Key>,
    /// The node's counter, or the value at which a missing counter starts.
    pub number: u64,
    /// The largest counter value that the node has returned or accepted.
    pub largest: u64,
    /// The node's epoch; `None` if it is non-voting.
    pub epoch: Option<u64>,
    /// The epoch for which a joiner has claimed the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<u64>,
    /// The remaining restart delay, during which the node answers no request.
    pub silent: u64,
}

/// A lock key at a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Key {
    /// The lane of the client that owns the key.
    pub client: String,
    /// The attempt that set the key.
    pub attempt: u64,
    /// The remaining TTL; `None` in an untimed run, or if the key has no TTL.
    pub left: Option<u64>,
}

/// The state of a joiner.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operator {
    /// The ID of the joiner's lane.
    pub lane: String,
    /// The joiner's current activity, as text.
    pub does: String,
}

/// The guarded resource at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Resource {
    /// The largest token that the resource has seen, or the client that claimed it last.
    pub mark: u64,
}

/// One step of a trace, and the state after it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The step's number, counted from 1.
    pub number: usize,
    /// Which of the possible actions it was, by index; only in traces of the model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<usize>,
    /// The serialized action, for replays; only in traces of the model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub does: Option<serde_json::Value>,
    /// A description of the step.
    pub sentence: String,
    /// Whether the step is an injected fault.
    pub fault: bool,
    /// The events to highlight in the diagram.
    pub marks: Vec<Mark>,
    /// Fields that are different afterwards.
    pub changes: Vec<Change>,
    /// The `sometimes` properties that this step satisfies for the first time.
    #[serde(deserialize_with = "renamed::properties")]
    pub reached: Vec<String>,
    /// The state after the step, including the violated invariants.
    pub after: Moment,
}

/// An event that the diagram highlights.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mark {
    /// The lane on which the event is drawn.
    pub lane: String,
    /// The kind of event.
    pub kind: MarkKind,
    /// The event's label.
    pub text: String,
}

/// The kind of event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MarkKind {
    /// An injected fault.
    Fault,
    /// A client begins an attempt.
    Begins,
    /// A client acquires the lock.
    Wins,
    /// An attempt fails.
    Fails,
    /// A client's validity is over, or it has released.
    Ends,
    /// A lock key expires or is deleted.
    KeyEnds,
    /// The resource rejects a read or a write.
    Refused,
    /// An invariant is violated, as by a lost update.
    #[serde(alias = "damage")]
    Violation,
}

/// A field that is different after a step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The lane that the field belongs to.
    pub lane: String,
    /// The field's name.
    pub field: String,
    /// The old value, as text.
    pub before: String,
    /// The new value, as text.
    pub after: String,
}

/// A request or a reply between two lanes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Message {
    /// Lane of the sender.
    pub from: String,
    /// Lane of the receiver.
    pub to: String,
    /// A short description of the content.
    pub label: String,
    /// Whether the message is a reply.
    pub answer: bool,
    /// The step at which the message is sent; 0 if before the first step.
    pub sent: usize,
    /// The step at which the message arrives; `None` if it is lost, ignored, or still in flight at the end.
    pub arrives: Option<usize>,
    /// The step at which the message is lost, or is ignored by its receiver.
    pub lost: Option<usize>,
    /// Whether this is an abandoned or duplicate request, whose reply the sender does not await.
    pub late: bool,
}

impl Trace {
    /// Parses a trace. Calling `serde_json` directly would compile the parser again in each program.
    pub fn from_json(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text)
    }

    /// The trace as indented JSON.
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string_pretty(self)
    }

    /// The state after this many steps.
    pub fn moment(&self, steps: usize) -> &Moment {
        match steps.checked_sub(1).and_then(|index| self.steps.get(index)) {
            None => &self.start,
            Some(step) => &step.after,
        }
    }

    /// All states, beginning with the initial one.
    pub fn moments(&self) -> impl Iterator<Item = &Moment> {
        std::iter::once(&self.start).chain(self.steps.iter().map(|step| &step.after))
    }

    /// The first step after which an invariant is false.
    pub fn first_violation(&self) -> Option<usize> {
        self.moments().position(|moment| !moment.violated.is_empty())
    }

    /// The action index of each step; `None` unless the model recorded the trace.
    pub fn path(&self) -> Option<Vec<usize>> {
        self.steps.iter().map(|step| step.action).collect()
    }
}
