//! One replicated Redis endpoint, whose replica is promoted while the old primary goes on accepting writes.
//!
//! Two clients each connect, acquire, read and write once; the first may also extend. The servers run the
//! shipped node and store specifications, and the clients decide with the shipped [`Replication`]. Any step
//! can be delayed without limit, and a client whose step fails gives up. Clocks are exact, and the TTL is
//! known to the replica.

pub(crate) mod scenarios;

use std::time::Duration;

use redfence_proto::connection::replication::{Replication, Verdict, Wait};
use redfence_proto::memory::{Guarded, Operation, Read, Written};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, join};
use redfence_proto::redlock::{self, Reply};
use redfence_proto::values::Terms;
use redfence_proto::values::validity::valid_until;
use redfence_proto::{Drift, FencingToken, Owner, Request, Timestamp, Ttl};
use stateright::{Model, Property};

use crate::world::apply_to_state;

const TTL: Ttl = Ttl::from_millis(2).expect("a valid TTL");
const LAST_TICK: Timestamp = Timestamp::from_millis(3);
const OLD_PRIMARY: usize = 0;
const NEW_PRIMARY: usize = 1;

/// The deployment that is searched.
#[derive(Clone, Copy, Debug)]
pub struct FailoverModel {
    /// The replicas that clients wait for.
    pub wait: Wait,
    /// The fenced value is in the servers that fail over, and not in a separate store.
    pub shared_store: bool,
    /// The replica can stop receiving writes before any failover.
    pub replica_can_lag: bool,
    /// How clients detect that a replica was promoted.
    pub sight: Sight,
    /// A wrong rule: a missing acknowledgement is accepted without asking the Sentinels.
    pub skips_confirmation: bool,
}

/// How clients detect that a replica was promoted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sight {
    /// The handshake shows a new incarnation. The new primary rejoins after one TTL, with a counter above its
    /// clock.
    Incarnation,
    /// The promotion is undetected, but every token is at least the server's clock.
    ClockBound,
    /// The promotion is undetected.
    Nothing,
}

/// The servers, the clients, and the history of grants and writes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    now: Timestamp,
    phase: Phase,
    /// The replica receives the old primary's writes.
    replica_attached: bool,
    nodes: [NodeState; 2],
    /// The store on each server, whose value is a bit mask of the clients that have written it. Without
    /// `shared_store`, only the first element is used.
    stores: [Guarded<u8>; 2],
    /// When a client first found the new primary without a vote.
    non_voting_since: Option<Timestamp>,
    clients: [Client; 2],
    /// The client and token of each grant, in order of execution.
    grants: Vec<(usize, u64)>,
    /// The clients whose write was acknowledged.
    written: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Phase {
    Steady,
    /// The Sentinels report a failover in progress.
    FailingOver,
    Promoted,
    /// The Sentinels name the new primary.
    Announced,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Client {
    connection: Option<(usize, Replication)>,
    /// An operation that was executed, and whether its `WAIT` has reported too few replicas.
    pending: Option<(Effect, bool)>,
    lease: Option<(u64, Timestamp)>,
    extended: bool,
    value: Option<u8>,
    done: bool,
}

/// The result that a client accepts once its operation is sufficiently replicated.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Effect {
    Lease { token: u64, until: Timestamp },
    Value(u8),
    Written,
}

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// A millisecond passes.
    Tick,
    /// The replica receives the primary's state.
    Replicate,
    /// The replica stops receiving writes.
    Lag,
    /// The failover begins, promotes the replica, or is announced.
    Failover,
    /// This client connects to the server that the Sentinels name.
    Connect(usize),
    /// This client's next request is executed: acquire, read or write.
    Request(usize),
    /// The first client's extension is executed.
    Extend,
    /// This client's `WAIT` returns. If it has already reported too few replicas, the Sentinels instead
    /// answer whether the server is still the primary.
    Settle(usize),
}

impl State {
    fn announced_primary(&self) -> Option<usize> {
        match self.phase {
            Phase::Steady => Some(OLD_PRIMARY),
            Phase::FailingOver | Phase::Promoted => None,
            Phase::Announced => Some(NEW_PRIMARY),
        }
    }

    fn offsets(&self, server: usize) -> &'static [u64] {
        if server == OLD_PRIMARY && self.replica_attached { &[0] } else { &[] }
    }

    /// A wall clock that advances between any two grants, and is ahead of the counters.
    fn clock(&self) -> u64 {
        10 + self.now.as_micros() + 2 * self.grants.len() as u64
    }

    fn has_token_order(&self, ordered: impl Fn(u64, u64) -> bool) -> bool {
        match self.grants[..] {
            [(first, earlier), (second, later)]
                if [first, second].iter().all(|c| self.clients[*c].lease.is_some()) =>
            {
                ordered(earlier, later)
            }
            _ => true,
        }
    }
}

impl FailoverModel {
    fn replicate(&self, state: &mut State) {
        state.nodes[NEW_PRIMARY] =
            NodeState { restarted: self.sight == Sight::Incarnation, ..state.nodes[OLD_PRIMARY] };
        if self.shared_store {
            state.stores[NEW_PRIMARY] = state.stores[OLD_PRIMARY].clone();
        }
    }

    /// Executes a grant, after rejoining the node if that is due. Returns `None` if the node refuses.
    fn acquire(&self, state: &mut State, client: usize, server: usize) -> Option<Effect> {
        let now = state.now;
        let clock = state.clock();
        let node = &mut state.nodes[server];
        join(node, Request::Handshake { longest: TTL }, Mutants::NONE).ok()?;
        if node.record.epoch.is_none()
            && *state.non_voting_since.get_or_insert(now) + TTL.as_duration() <= now
        {
            let terms = Terms { cluster: 1, nodes: 1, longest: TTL.as_millis(), trusts_restarts: false };
            join(node, Request::Claim { epoch: 2 }, Mutants::NONE).ok()?;
            join(node, Request::Admit { epoch: 2, floor: clock.max(node.counter), terms }, Mutants::NONE)
                .ok()?;
        }
        let hint = if self.sight == Sight::ClockBound { clock } else { 0 };
        let grant = redlock::Operation::Acquire { owner: owner(client), ttl: TTL, hint };
        let Reply::Vote(vote) = apply_to_state(node, grant, Mutants::NONE) else {
            return None;
        };
        state.grants.push((client, vote.counter));
        Some(Effect::Lease { token: vote.counter, until: valid_until(now, TTL, Drift::NONE) })
    }

    fn request(&self, state: &mut State, client: usize) -> Option<()> {
        let Client { connection, lease, value, .. } = state.clients[client];
        let (server, _) = connection?;
        let Some((token, _)) = lease else {
            state.clients[client].pending = self.acquire(state, client, server).map(|effect| (effect, false));
            return Some(());
        };
        let store = &mut state.stores[server * usize::from(self.shared_store)];
        let token = FencingToken::from_wire(token);
        let effect = match value {
            None => match store.read(Some(token)) {
                Read::Value { value, .. } => Some(Effect::Value(value)),
                _ => None,
            },
            Some(value) => {
                match store.write(value | 1 << client, Some(token), None, Operation(client as u128)) {
                    Written::Applied { .. } => Some(Effect::Written),
                    _ => None,
                }
            }
        };
        match effect {
            Some(effect) if self.shared_store => state.clients[client].pending = Some((effect, false)),
            Some(effect) => acknowledge(state, client, effect),
            None => state.clients[client].done = true,
        }
        Some(())
    }

    fn finish_wait(&self, state: &mut State, client: usize) -> Option<()> {
        let (server, mut replication) = state.clients[client].connection?;
        let (effect, fell_short) = state.clients[client].pending.take()?;
        let offsets = state.offsets(server);
        if !fell_short && replication.required() > 0 && !offsets.is_empty() {
            self.replicate(state);
        }
        let verdict = if !fell_short {
            replication.judge(offsets.len() as u32)
        } else if state.announced_primary() == Some(server) || self.skips_confirmation {
            replication.confirmed(offsets, Some(0));
            Verdict::Proceed
        } else {
            Verdict::Refuse
        };
        state.clients[client].connection = Some((server, replication));
        match verdict {
            Verdict::Proceed => acknowledge(state, client, effect),
            Verdict::Confirm => state.clients[client].pending = Some((effect, true)),
            Verdict::Refuse => state.clients[client].done = true,
        }
        Some(())
    }
}

/// Describes a step for a trace.
pub(crate) fn describe(before: &State, action: Action, after: &State) -> String {
    let name = |client: usize| ["A", "B"][client];
    let server = |client: usize| match after.clients[client].connection {
        Some((NEW_PRIMARY, _)) => "the new primary",
        _ => "the old primary",
    };
    match action {
        Action::Tick => "one tick passes".into(),
        Action::Replicate => "the replica catches up".into(),
        Action::Lag => "the replica stops receiving writes".into(),
        Action::Failover => match after.phase {
            Phase::Steady | Phase::FailingOver => "a failover begins".into(),
            Phase::Promoted => "the replica is promoted".into(),
            Phase::Announced => "the Sentinels name the new primary".into(),
        },
        Action::Connect(client) => format!("{} connects to {}", name(client), server(client)),
        Action::Request(client) => {
            let who = name(client);
            let old = before.clients[client];
            let new = after.clients[client];
            match (old.lease, old.value, new.pending) {
                (None, _, Some((Effect::Lease { token, .. }, _))) => {
                    format!("{} grants {who} token {token}", server(client))
                }
                (None, ..) => format!("{} refuses {who}", server(client)),
                (Some(_), None, _) => format!("{who} reads the value"),
                (Some(_), Some(_), _) => format!("{who} writes"),
            }
        }
        Action::Extend => format!("A asks {} to extend its lease", server(0)),
        Action::Settle(client) => match after.clients[client] {
            Client { pending: Some(_), .. } => format!("{}'s WAIT falls short", name(client)),
            Client { done: true, .. } if after.written == before.written => {
                format!("{} gives up", name(client))
            }
            _ => format!("{} counts its request as successful", name(client)),
        },
    }
}

fn owner(client: usize) -> Owner {
    Owner::from_bits(client as u128 + 1)
}

fn acknowledge(state: &mut State, client: usize, effect: Effect) {
    match effect {
        Effect::Lease { token, until } => state.clients[client].lease = Some((token, until)),
        Effect::Value(value) => state.clients[client].value = Some(value),
        Effect::Written => (state.written, state.clients[client].done) = (state.written | 1 << client, true),
    }
}

impl Model for FailoverModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            now: Timestamp::ORIGIN,
            phase: Phase::Steady,
            replica_attached: true,
            nodes: [NodeState::member(1, 0); 2],
            stores: [Guarded::starting_at(0), Guarded::starting_at(0)],
            non_voting_since: None,
            clients: Default::default(),
            grants: Vec::new(),
            written: 0,
        };
        self.replicate(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend((state.now < LAST_TICK).then_some(Action::Tick));
        actions.extend(state.replica_attached.then_some(Action::Replicate));
        actions.extend((state.replica_attached && self.replica_can_lag).then_some(Action::Lag));
        actions.extend((state.phase < Phase::Announced).then_some(Action::Failover));
        for (at, client) in state.clients.iter().enumerate().filter(|(_, client)| !client.done) {
            actions.push(match client {
                Client { connection: None, .. } => Action::Connect(at),
                Client { pending: Some(_), .. } => Action::Settle(at),
                _ => Action::Request(at),
            });
            let may_extend = at == 0 && !client.extended && client.pending.is_none();
            actions.extend(
                (may_extend && client.lease.is_some_and(|(_, end)| state.now < end))
                    .then_some(Action::Extend),
            );
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => {
                next.now = state.now + Duration::from_millis(1);
                next.nodes.iter_mut().for_each(|node| node.advance(1));
            }
            Action::Replicate => self.replicate(&mut next),
            Action::Lag => next.replica_attached = false,
            Action::Failover => match state.phase {
                Phase::Steady => next.phase = Phase::FailingOver,
                Phase::FailingOver => (next.phase, next.replica_attached) = (Phase::Promoted, false),
                _ => next.phase = Phase::Announced,
            },
            Action::Connect(client) => {
                let server = state.announced_primary()?;
                let mut replication = Replication::new(self.wait);
                if replication.observe(state.offsets(server)) == Verdict::Confirm {
                    replication.confirmed(state.offsets(server), None);
                }
                next.clients[client].connection = Some((server, replication));
            }
            Action::Request(client) => self.request(&mut next, client)?,
            Action::Extend => {
                let client = &mut next.clients[0];
                let until = valid_until(state.now, TTL, Drift::NONE);
                let reply = apply_to_state(
                    &mut next.nodes[client.connection?.0],
                    redlock::Operation::Extend { owner: owner(0), ttl: TTL },
                    Mutants::NONE,
                );
                let effect = Effect::Lease { token: client.lease?.0, until };
                client.extended = true;
                client.pending = (reply == Reply::Extended).then_some((effect, false));
            }
            Action::Settle(client) => self.finish_wait(&mut next, client)?,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("mutual-exclusion", |_, state: &State| {
                !state.clients.iter().all(|client| client.lease.is_some_and(|(_, end)| state.now < end))
            }),
            Property::always("unique-tokens", |_, state: &State| {
                state.has_token_order(|earlier, later| earlier != later)
            }),
            Property::always("token-order", |_, state: &State| {
                state.has_token_order(|earlier, later| earlier < later)
            }),
            Property::always("no-lost-update", |model: &Self, state: &State| {
                let current = if model.shared_store && state.phase >= Phase::Promoted {
                    NEW_PRIMARY
                } else {
                    OLD_PRIMARY
                };
                state.stores[current].value().is_some_and(|value| value & state.written == state.written)
            }),
            Property::sometimes("a-holder-on-each-server", |_, state: &State| {
                let served_by = |server| {
                    state
                        .clients
                        .iter()
                        .any(|c| c.connection.is_some_and(|(at, _)| at == server) && c.lease.is_some())
                };
                served_by(OLD_PRIMARY) && served_by(NEW_PRIMARY)
            }),
        ]
    }
}
