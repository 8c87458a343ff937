//! Executes actions of the model, and records them as a trace.

use super::messages::{MessageLog, Transition};
use super::moment::{client_lane, moment, node_lane};
use super::value::Values;
use super::{Assumption, Clock, Lane, LaneKind, Mark, MarkKind, Moment, RESOURCE, SCHEMA, Step, Trace, Unit};
use crate::world::scenario::{Scenario, assumptions, replayed};
use crate::world::{
    self, Action, App, Fault, Kind, Position, Snapshot, Time, Workload, joiner_name, sentence,
};

/// A run that is being recorded.
pub(super) struct Recorder<'a> {
    scenario: &'a Scenario,
    /// The current state.
    pub(super) position: Box<dyn Position>,
    messages: MessageLog,
    values: Values,
    trace: Trace,
    reached: Vec<String>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        let position = world::start(&scenario.settings);
        let state = position.snapshot();
        let (unit, ttl, margin) = match scenario.settings.time {
            Time::Untimed => (Unit::None, None, None),
            Time::Timed { ttl, margin, .. } => (Unit::Tick, Some(u64::from(ttl)), Some(u64::from(margin))),
        };
        let assumed = assumptions(&scenario.settings);
        let trace = Trace {
            schema: SCHEMA.into(),
            scenario: scenario.name.into(),
            shows: scenario.shows.into(),
            mutant: scenario.mutant().map(Into::into),
            assumptions: assumed
                .into_iter()
                .map(|(name, value)| Assumption { name: name.into(), value })
                .collect(),
            settings: Some(replayed(&scenario.settings)),
            clock: Clock { unit, ttl, margin },
            lanes: lanes(scenario, &state),
            start: moment(scenario, &*position, 0),
            steps: Vec::new(),
            messages: Vec::new(),
        };
        Self {
            scenario,
            messages: MessageLog::new(&state),
            values: Values::new(state.clients.len()),
            position,
            trace,
            reached: Vec::new(),
        }
    }

    pub(super) fn steps(&self) -> usize {
        self.trace.steps.len()
    }

    /// Returns an action's description and resulting state, without taking it.
    pub(super) fn preview(&self, action: Action) -> (String, Box<dyn Position>) {
        let next = self.position.after(action);
        let after = next.snapshot();
        let sentence = sentence(&self.position.snapshot(), action, &after);
        (self.values.describe(sentence, action, &after), next)
    }

    /// Executes and records `action`, whose position among the enabled actions is `index`.
    pub(super) fn take(&mut self, index: usize, action: Action) {
        let number = self.trace.steps.len() + 1;
        let (sentence, next) = self.preview(action);
        let after = next.snapshot();
        let value = self.values.value_of(action, &after);
        let written = self.values.apply(action, &after);
        let transition =
            Transition { number, before: &self.position.snapshot(), action, after: &after, value };
        self.messages.record(&transition);
        let before = self.trace.moment(number - 1);
        let at = before.at + u64::from(action == Action::Tick);
        let now = moment(self.scenario, &*next, at);
        let properties = self.scenario.expect.iter().map(|expect| expect.property);
        let reached: Vec<String> = properties
            .filter(|property| property.kind() == Kind::Sometimes && next.satisfies(*property))
            .map(|property| property.name())
            .filter(|name| !self.reached.contains(name))
            .collect();
        self.reached.extend(reached.iter().cloned());
        self.trace.steps.push(Step {
            number,
            action: Some(index),
            does: serde_json::to_value(action).ok(),
            sentence,
            fault: fault(action).is_some(),
            marks: marks(&transition, before, &now),
            changes: before.changes(&now).into_iter().chain(written).collect(),
            reached,
            after: now,
        });
        self.position = next;
    }

    /// Returns the recorded trace.
    pub(super) fn finish(self) -> Trace {
        Trace { messages: self.messages.into_messages(), ..self.trace }
    }
}

fn lanes(scenario: &Scenario, state: &Snapshot) -> Vec<Lane> {
    let clients =
        (0u8..).take(state.clients.len()).map(client_lane).map(|id| Lane { id, kind: LaneKind::Client });
    let nodes = (0..state.nodes.len()).map(node_lane).map(|id| Lane { id, kind: LaneKind::Node });
    let joiners = (0u8..).take(state.joiners.len()).map(joiner_name);
    let joiners = joiners.map(|id| Lane { id, kind: LaneKind::Operator });
    let resource = (scenario.settings.workload != Workload::Nothing)
        .then(|| Lane { id: RESOURCE.into(), kind: LaneKind::Resource });
    clients.chain(nodes).chain(joiners).chain(resource).collect()
}

/// The fault that this action is, if it is one. A holder's own calls also have a budget, but are no faults.
pub(super) fn fault(action: Action) -> Option<Fault> {
    match action.fault()? {
        Fault::Extend | Fault::Renew | Fault::Verify | Fault::End => None,
        fault => Some(fault),
    }
}

/// The lane of whoever takes this action, or suffers it.
fn lane_of(action: Action) -> String {
    match action {
        Action::Jump(node)
        | Action::JumpBack(node)
        | Action::Restart(node)
        | Action::Wipe(node)
        | Action::Save(node)
        | Action::Expire(node)
        | Action::Arm(node)
        | Action::Rollback(node)
        | Action::Evict(node)
        | Action::Unrecord(node)
        | Action::Neighbour(node)
        | Action::Slot(node) => node_lane(usize::from(node)),
        Action::Joiner(joiner, _) => joiner_name(joiner),
        Action::Tick => RESOURCE.into(),
        Action::Begin { client, .. }
        | Action::Execute { client, .. }
        | Action::ExecuteEnded { client, .. }
        | Action::Lose { client, .. }
        | Action::Refuse { client, .. }
        | Action::Deliver { client, .. }
        | Action::DeliverTogether { client, .. }
        | Action::GiveUp { client, .. }
        | Action::Late { client, .. }
        | Action::Repeat { client, .. }
        | Action::Stateless { client, .. }
        | Action::Abandon(client)
        | Action::Extend(client)
        | Action::Read(client)
        | Action::Check(client)
        | Action::Write(client)
        | Action::Delay(client)
        | Action::Arrive(client)
        | Action::Release(client)
        | Action::Pause(client)
        | Action::Stop(client)
        | Action::Resume(client)
        | Action::Die(client)
        | Action::SetBack(client)
        | Action::HandOver(client)
        | Action::Isolate(client)
        | Action::WriteIsolated(client)
        | Action::Heal(client) => client_lane(client),
    }
}

fn marks(transition: &Transition<'_>, before: &Moment, after: &Moment) -> Vec<Mark> {
    let mut marks = Vec::new();
    let mut add = |lane: &str, kind, text: String| marks.push(Mark { lane: lane.into(), kind, text });
    if let Some(fault) = fault(transition.action) {
        add(&lane_of(transition.action), MarkKind::Fault, fault.name().into());
    }
    for (index, (old, new)) in before.clients.iter().zip(&after.clients).enumerate() {
        let old_client = &transition.before.clients[index];
        let new_client = &transition.after.clients[index];
        match (old.holds, new.holds) {
            (false, true) => {
                let token = new.token.map_or("has the lock".into(), |token| format!("token {token}"));
                add(&new.lane, MarkKind::Wins, token);
            }
            (true, false) if matches!(transition.action, Action::HandOver(_)) => {}
            (true, false) => add(&new.lane, MarkKind::Ends, "no longer holds".into()),
            _ if new.attempt > old.attempt => add(&new.lane, MarkKind::Begins, "starts".into()),
            _ if new_client.app == App::Failed && old_client.app != App::Failed => {
                add(&new.lane, MarkKind::Fails, "fails".into());
            }
            _ if new_client.app == App::Fenced && old_client.app != App::Fenced => {
                add(RESOURCE, MarkKind::Refused, format!("rejects {}", new.lane));
            }
            _ => {}
        }
    }
    for (old, new) in before.nodes.iter().zip(&after.nodes) {
        if let Some(key) = &old.key
            && new.key.is_none()
        {
            add(&new.lane, MarkKind::KeyEnds, format!("{}'s key gone", key.client));
        }
    }
    for name in after.violated.iter().filter(|name| !before.violated.contains(name)) {
        add(violation_lane(name, transition.action), MarkKind::Violation, violation_label(name).into());
    }
    marks
}

/// The lane on which a violation is drawn; empty if it spans all lanes.
fn violation_lane(property: &str, action: Action) -> &'static str {
    match (property, action) {
        ("no-lost-update" | "lock-order", _) => RESOURCE,
        _ => "",
    }
}

/// The diagram's label for a violated property.
fn violation_label(property: &str) -> &str {
    match property {
        "mutual-exclusion" => "two holders at once",
        "no-lost-update" => "an update is lost",
        "token-order" => "a token repeats or decreases",
        "release-safety" => "another owner's key is lost",
        "orphan" => "a key outlives its TTL",
        "lock-order" => "an older holder comes last",
        "no-expired-grant" => "acquired after expiry",
        "no-free-quorum" => "a rival could acquire",
        "true-loss" => "a valid lease is reported as not held",
        "finality" => "an ended lease is extended",
        other => other,
    }
}
