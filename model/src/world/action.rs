//! The actions of the main model.

use redfence_proto::rejoin::Command;
use redfence_proto::session::{Config, Mode};
use redfence_proto::{Request, Session};
use serde::{Deserialize, Serialize};

use super::delivery::Deliveries;
use super::joiner::{Joiner, JoinerAction};
use super::link::{Ask, Slot};
use super::prefix::Move;
use super::settings::{Fault, Hint, Reduction, Settings, Time, Workload};
use super::state::{App, Client, ETERNAL, Node, Pace, Signer, State};
use super::stateless::{LEASE, Stage, Stateless};

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// A client begins an attempt.
    Begin {
        /// The client's index.
        client: u8,
        /// The lower bound that the client proposes for the counter.
        hint: u8,
        /// The client's clock will miss this many ticks.
        slow: u8,
    },
    /// A node receives and executes a request.
    Execute {
        /// The client that sent the request.
        client: u8,
        /// The node, by its number in the client's list.
        node: u8,
        /// The key that the request sets will expire this many ticks early.
        early: u8,
    },
    /// A node's key expires just before the node executes a request. Only with partial-order reduction.
    ExecuteEnded {
        /// The client that sent the request.
        client: u8,
        /// The node whose key expires.
        node: u8,
    },
    /// A request of a superseded attempt is lost. Only with partial-order reduction.
    Lose {
        /// The client that sent the request.
        client: u8,
        /// The node to which the request was sent.
        node: u8,
    },
    /// A node in its restart delay refuses the connection.
    Refuse {
        /// The client whose connection is refused.
        client: u8,
        /// The refusing node.
        node: u8,
    },
    /// A node's reply arrives at a client.
    Deliver {
        /// The client that is answered.
        client: u8,
        /// The node that answered.
        node: u8,
    },
    /// Several replies arrive, of which only the last makes the client act. Only with partial-order
    /// reduction.
    #[serde(alias = "hear")]
    DeliverTogether {
        /// The client that is answered.
        client: u8,
        /// The nodes that answered, one bit each.
        nodes: u8,
        /// Selects among the delivery orders that have different results, counted from 0.
        order: u8,
    },
    /// A client gives up waiting for a node and connects anew.
    GiveUp {
        /// The client that times out.
        client: u8,
        /// The node that has not answered.
        node: u8,
    },
    /// An abandoned or duplicate request arrives.
    Late {
        /// The client that had sent the request.
        client: u8,
        /// The node at which it arrives.
        node: u8,
        /// The request's index among the connection's late requests.
        #[serde(default)]
        number: u8,
    },
    /// The caller gives up the attempt.
    Abandon(u8),
    /// The holder begins an extension.
    Extend(u8),
    /// The holder reads the guarded value.
    Read(u8),
    /// The holder checks that its lease is valid, just before it writes.
    Check(u8),
    /// The holder writes.
    Write(u8),
    /// The holder writes, and the write is delayed.
    Delay(u8),
    /// A delayed write arrives.
    Arrive(u8),
    /// The holder releases.
    Release(u8),
    /// The lock key expires at a node.
    Expire(u8),
    /// Time passes.
    Tick,
    /// A node's clock jumps forward.
    Jump(u8),
    /// A node's clock jumps back.
    JumpBack(u8),
    /// A node's lock key is evicted.
    Evict(u8),
    /// A node's record is evicted.
    Unrecord(u8),
    /// A node restarts with its data.
    Restart(u8),
    /// A node restarts empty.
    Wipe(u8),
    /// A node's data is saved.
    Save(u8),
    /// A node restarts with its saved data.
    Rollback(u8),
    /// A client pauses.
    Pause(u8),
    /// A client pauses and its clock stops.
    Stop(u8),
    /// A paused client resumes.
    Resume(u8),
    /// A step of the joiner with this index.
    Joiner(u8, JoinerAction),
    /// A lock in another hash slot raises that slot's counter above all others on a node.
    Neighbour(u8),
    /// Another lock in the same hash slot is acquired at a node, which raises the shared counter.
    Slot(u8),
    /// A request is sent a second time.
    Repeat {
        /// The client that sent the request.
        client: u8,
        /// The node that gets it twice.
        node: u8,
    },
    /// A client crashes.
    Die(u8),
    /// A client's clock is set back.
    SetBack(u8),
    /// A key that was set without a TTL gets it.
    Arm(u8),
    /// The holder hands its lease over to the agents.
    HandOver(u8),
    /// An agent begins a round by owner value.
    Stateless {
        /// The agent, by its number among the clients.
        client: u8,
        /// The kind of round.
        round: Stateless,
        /// The client's clock will miss this many ticks.
        slow: u8,
    },
}

fn ids(count: usize) -> impl Iterator<Item = (usize, u8)> {
    (0..count).zip(0u8..)
}

/// Appends the enabled actions, in a fixed order. Each of them changes the state.
pub(super) fn enabled<const N: usize, const C: usize>(
    settings: &Settings,
    config: &Config,
    state: &State<N, C>,
    actions: &mut Vec<Action>,
) {
    let done = |client: &Client<N>| client.attempt == settings.attempts && client.session.is_none();
    if settings.reduction >= Reduction::PartialOrder && state.clients.iter().all(done) {
        return;
    }
    if settings.reduction >= Reduction::PartialOrder
        && let Some(action) = undisturbed(state)
    {
        return actions.push(action);
    }
    for (index, id) in ids(C) {
        let client = &state.clients[index];
        if client.pace == Pace::Running && client.app != App::Dead {
            match settings.is_agent(index) {
                true => agent_steps(settings, state, client, id, actions),
                false => client_steps(settings, state, client, id, actions),
            }
        }
        if settings.reduction >= Reduction::PartialOrder {
            let deliveries = Deliveries::new(config, client, &state.links[index]);
            actions.extend(deliveries.choices().map(|(nodes, order)| Action::DeliverTogether {
                client: id,
                nodes,
                order,
            }));
        }
        for (at, node) in ids(N) {
            link_steps(settings, state, (index, id), (at, node), actions);
        }
        client_faults(state, client, id, actions);
    }
    for (joiner, id) in state.joiners.iter().zip(0u8..) {
        joiner_steps(settings, state, joiner, id, actions);
    }
    for (at, id) in ids(N) {
        node_faults(settings, state, at, id, actions);
    }
    if matches!(settings.time, Time::Timed { .. }) && state.ticks > 0 && time_may_pass(state) {
        actions.push(Action::Tick);
    }
}

fn left<const N: usize, const C: usize>(state: &State<N, C>, fault: Fault) -> bool {
    state.budget[fault as usize] > 0
}

fn client_steps<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
    client: &Client<N>,
    id: u8,
    actions: &mut Vec<Action>,
) {
    let timed = matches!(settings.time, Time::Timed { .. });
    let sure = !timed || client.in_validity();
    let pauses = settings.faults.pause > 0 || settings.faults.stop > 0;
    let ends = settings.release && client.holds();
    match client.app {
        _ if (client.is_idle() || settings.reduction >= Reduction::PartialOrder)
            && client.attempt < settings.attempts =>
        {
            let slowest = match settings.time {
                Time::Timed { slow, .. } => slow,
                Time::Untimed => 0,
            };
            for hint in hints(settings, client) {
                actions.extend((0..=slowest).map(|slow| Action::Begin { client: id, hint, slow }));
            }
        }
        App::Waiting if settings.abandon => actions.push(Action::Abandon(id)),
        App::Holding if settings.workload == Workload::Nothing && ends => actions.push(Action::Release(id)),
        App::Holding if settings.workload != Workload::Nothing && sure => actions.push(Action::Read(id)),
        App::Read if sure => {
            actions.push(if timed && pauses { Action::Check(id) } else { Action::Write(id) });
            if left(state, Fault::Delay) {
                actions.push(Action::Delay(id));
            }
        }
        App::Checked => actions.push(Action::Write(id)),
        App::Wrote | App::Fenced if ends => actions.push(Action::Release(id)),
        _ => {}
    }
    if left(state, Fault::Extend) && sure && client.session.as_ref().is_some_and(may_extend) {
        actions.push(Action::Extend(id));
    }
    if settings.portable && Signer::new(id, client.attempt) == LEASE && client.in_validity() {
        actions.push(Action::HandOver(id));
    }
}

/// The limit on one agent's rounds, since a packet has three bits for the attempt number.
const MAX_ROUNDS: u8 = 7;

fn agent_steps<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
    agent: &Client<N>,
    client: u8,
    actions: &mut Vec<Action>,
) {
    let Time::Timed { ttl, slow: slowest, .. } = settings.time else { return };
    if state.lease.stage == Stage::Unknown || !agent.is_idle() || agent.attempt == MAX_ROUNDS {
        return;
    }
    let other = Some(settings.extended_ttl).filter(|other| ![0, ttl].contains(other));
    let rounds = [Stateless::Renew(ttl), Stateless::Check, Stateless::Release, Stateless::Break];
    for round in rounds.into_iter().chain(other.map(Stateless::Renew)) {
        if left(state, round.budget()) {
            actions.extend((0..=slowest).map(|slow| Action::Stateless { client, round, slow }));
        }
    }
}

fn may_extend<const N: usize>(session: &Session<N>) -> bool {
    session.held().is_some() && session.extending().is_none()
}

fn hints<const N: usize>(settings: &Settings, client: &Client<N>) -> std::ops::RangeInclusive<u8> {
    match settings.hint {
        Hint::None => 0..=0,
        Hint::Any(most) => 0..=most,
        Hint::Best => {
            let seen = client.session.as_ref().map_or(0, |session| super::link::small(session.best()));
            let best = client.best.max(seen);
            let hint = if best == 0 { 0 } else { best + 1 };
            hint..=hint
        }
    }
}

fn link_steps<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
    (index, client): (usize, u8),
    (at, node): (usize, u8),
    actions: &mut Vec<Action>,
) {
    let link = &state.links[index][at];
    let silent = state.nodes[at].silent > 0;
    let runs = state.clients[index].pace == Pace::Running && state.clients[index].app != App::Dead;
    let hears = runs || settings.late_wake && state.clients[index].pace == Pace::Paused;
    match link.slot {
        Slot::Idle => {}
        Slot::Asked(_) if silent => actions.push(Action::Refuse { client, node }),
        Slot::Asked(packet) if settings.reduction >= Reduction::PartialOrder => {
            let late = state.clients[index].attempt != packet.attempt;
            reduced_steps(settings, &state.nodes[at], (packet.ask, late), (client, node), actions);
        }
        Slot::Asked(_) => {
            let fastest = match settings.time {
                Time::Timed { fast, .. } => fast,
                Time::Untimed => 0,
            };
            actions.extend((0..=fastest).map(|early| Action::Execute { client, node, early }));
        }
        Slot::Answered(..) if hears && settings.reduction < Reduction::PartialOrder => {
            actions.push(Action::Deliver { client, node });
        }
        Slot::Answered(..) => {}
    }
    let may_be_late = !matches!(link.slot, Slot::Asked(_)) || link.has_room();
    if link.slot != Slot::Idle && may_be_late && runs && left(state, Fault::Loss) {
        actions.push(Action::GiveUp { client, node });
    }
    if matches!(link.slot, Slot::Answered(..)) && link.has_room() && left(state, Fault::Repeat) {
        actions.push(Action::Repeat { client, node });
    }
    if !silent {
        actions.extend(link.late().zip(0u8..).map(|(_, number)| Action::Late { client, node, number }));
    }
}

/// A joiner's action that commutes with all others, so that partial-order reduction can take it first.
fn undisturbed<const N: usize, const C: usize>(state: &State<N, C>) -> Option<Action> {
    let disturbs = [
        Fault::Wipe,
        Fault::Unrecord,
        Fault::Rollback,
        Fault::Restart,
        Fault::JoinerLoss,
        Fault::JoinerRepeat,
    ];
    if disturbs.iter().any(|fault| left(state, *fault)) {
        return None;
    }
    let mut open = state.joiners.iter().zip(0u8..).filter(|(joiner, _)| !joiner.is_over());
    let (joiner, id) = open.next().filter(|(joiner, _)| !joiner.has_stale())?;
    if open.next().is_some() {
        return None;
    }
    if !joiner.has_begun() {
        return is_needed(state).then_some(Action::Joiner(id, JoinerAction::Begin));
    }
    // A joiner that crashes may leave a claim unsent.
    let claims = !left(state, Fault::JoinerCrash);
    let asked = ids(N).filter(|(at, _)| match joiner.call(*at) {
        Some(Command::Probe) => true,
        Some(Command::Join { request: Request::Claim { .. } | Request::Begin { .. }, .. }) => claims,
        _ => false,
    });
    // Choose by the node's state, not its index, so that symmetric states have symmetric successors.
    let (_, node) = asked.min_by_key(|(at, _)| state.column(*at))?;
    Some(Action::Joiner(id, JoinerAction::Ask(node)))
}

/// Whether a node is non-voting or the epochs differ. Otherwise a rejoin would end at once.
fn is_needed<const N: usize, const C: usize>(state: &State<N, C>) -> bool {
    let one = state.nodes[0].epoch;
    state.nodes.iter().any(|node| node.epoch == 0 || node.epoch != one)
}

/// Whether this node grants when no key is there.
fn grants(settings: &Settings, at: &Node) -> bool {
    Node { signer: Signer::NOBODY, ..*at }.would_grant(settings.mutants).is_some()
}

/// Appends the outcomes of a request under partial-order reduction, which omits refused grants.
fn reduced_steps(
    settings: &Settings,
    at: &Node,
    (ask, late): (Ask, bool),
    (client, node): (u8, u8),
    actions: &mut Vec<Action>,
) {
    let now = Action::Execute { client, node, early: 0 };
    match ask {
        Ask::Grant if at.epoch == 0 && !grants(settings, at) => {}
        Ask::Grant if at.signer.is_somebody() => actions.push(Action::ExecuteEnded { client, node }),
        Ask::Confirm if at.signer.client() == Some(client) || at.signer == Signer::ANYBODY => {
            actions.extend([now, Action::ExecuteEnded { client, node }]);
        }
        _ => actions.push(now),
    }
    if late {
        actions.push(Action::Lose { client, node });
    }
}

fn joiner_steps<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
    joiner: &Joiner<N>,
    id: u8,
    actions: &mut Vec<Action>,
) {
    let mut add = |action| actions.push(Action::Joiner(id, action));
    if !joiner.has_begun() {
        let is_next = !settings.in_turn || state.joiners[..id.into()].iter().all(Joiner::has_ended);
        if is_next && is_needed(state) {
            add(JoinerAction::Begin);
        }
        return;
    }
    let at_once = settings.asks_at_once(joiner);
    if at_once {
        add(JoinerAction::Look);
    }
    for (at, node) in ids(N) {
        if joiner.call(at).is_some() {
            if !at_once {
                add(JoinerAction::Ask(node));
            }
            if !joiner.is_looking()
                && !joiner.is_reading()
                && left(state, Fault::JoinerRepeat)
                && joiner.has_room(at)
            {
                add(JoinerAction::AskTwice(node));
            }
            if left(state, Fault::JoinerLoss) && joiner.has_room(at) {
                add(JoinerAction::GiveUp(node));
            }
        }
        if joiner.stale(at).is_some() {
            add(JoinerAction::ArriveLate(node));
        }
    }
    if left(state, Fault::JoinerCrash) && !joiner.has_ended() {
        add(JoinerAction::Die);
    }
}

fn client_faults<const N: usize, const C: usize>(
    state: &State<N, C>,
    client: &Client<N>,
    id: u8,
    actions: &mut Vec<Action>,
) {
    let busy = client.app != App::Dead && !client.is_idle();
    match client.pace {
        Pace::Running if busy => {
            if left(state, Fault::Pause) {
                actions.push(Action::Pause(id));
            }
            if left(state, Fault::Stop) {
                actions.push(Action::Stop(id));
            }
            if left(state, Fault::ClockBack) {
                actions.push(Action::SetBack(id));
            }
        }
        Pace::Running => {}
        Pace::Paused | Pace::Stopped => actions.push(Action::Resume(id)),
    }
    if busy && left(state, Fault::Crash) {
        actions.push(Action::Die(id));
    }
    if client.app == App::Sent {
        actions.push(Action::Arrive(id));
    }
}

fn node_faults<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
    at: usize,
    id: u8,
    actions: &mut Vec<Action>,
) {
    let node = &state.nodes[at];
    let locked = node.signer.is_somebody();
    if locked && settings.time == Time::Untimed && settings.reduction < Reduction::PartialOrder {
        actions.push(Action::Expire(id));
    }
    let alive = |client: u8| state.clients[usize::from(client)].app != App::Dead;
    if node.left == ETERNAL && node.signer.client().is_some_and(alive) {
        actions.push(Action::Arm(id));
    }
    if left(state, Fault::Jump) && (locked || node.silent > 0) {
        actions.push(Action::Jump(id));
    }
    if left(state, Fault::JumpBack) && locked {
        actions.push(Action::JumpBack(id));
    }
    if left(state, Fault::Evict) && locked {
        actions.push(Action::Evict(id));
    }
    let busy = state.links.iter().any(|links| links[at].slot != Slot::Idle);
    let closes = busy && settings.reduction < Reduction::PartialOrder;
    let unseats = settings.mode == Mode::Fenced && (node.epoch > 0 || node.joining > 0);
    if left(state, Fault::Restart) && (closes || unseats) {
        actions.push(Action::Restart(id));
    }
    if left(state, Fault::Neighbour) && node.epoch > 0 {
        actions.push(Action::Neighbour(id));
    }
    if left(state, Fault::Slot) && node.epoch > 0 {
        actions.push(Action::Slot(id));
    }
    let forgets = may_forget(settings, state, at);
    if left(state, Fault::Unrecord) && forgets && (node.epoch > 0 || node.joining > 0) {
        actions.push(Action::Unrecord(id));
    }
    if left(state, Fault::Wipe) && forgets && (state.joiners.is_empty() || *node != Node::default()) {
        actions.push(Action::Wipe(id));
    }
    if let Some(saved) = &state.saved
        && saved[at] != *node
        && left(state, Fault::Rollback)
    {
        // A prefix that saves a node decides which old copy there is.
        let saves = |step: &Move| matches!(step, Move::Do(Action::Save(_)));
        if !settings.prefix[..state.cue.into()].iter().any(saves) {
            actions.push(Action::Save(id));
        }
        if forgets {
            actions.push(Action::Rollback(id));
        }
    }
}

/// Whether this node may lose its data. Joins assume that a quorum of nodes has kept its counters.
fn may_forget<const N: usize, const C: usize>(settings: &Settings, state: &State<N, C>, at: usize) -> bool {
    let others = state.nodes.iter().enumerate().filter(|(other, node)| *other != at && !node.lost);
    state.joiners.is_empty() || settings.total_loss || settings.config().quorum.is_reached_by(others.count())
}

/// Time passes only when something depends on it, and never while a running client is about to
/// write.
fn time_may_pass<const N: usize, const C: usize>(state: &State<N, C>) -> bool {
    let urgent = |client: &Client<N>| client.pace == Pace::Running && client.app == App::Checked;
    if state.clients.iter().any(urgent) {
        return false;
    }
    let counts = |client: &Client<N>| {
        client.app != App::Dead
            && client.pace != Pace::Stopped
            && client.session.as_ref().is_some_and(|session| !session.is_done())
    };
    state.nodes.iter().any(|node| node.left > 0 || node.silent > 0 || node.entries.quarantine > 0)
        || state.clients.iter().any(counts)
        || state.lease.promised > 0
}
