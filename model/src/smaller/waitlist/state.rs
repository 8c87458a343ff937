//! The global state: which steps are possible, and what they do.

use redfence_proto::wait::acquisition::{Input, Rank};
use redfence_proto::wait::waitlist::{Reply, node};
use redfence_proto::{NodeId, NodeSet};

use super::action::Action;
use super::client::{Client, Stage};
use super::network::{Kind, Lane, Message, Network};
use super::node::{Node, ScriptContext};
use super::order::OrderHistory;
use super::settings::{CLIENTS, Fault, Mutant, Protection, QUORUM, Start, Timing, WaitlistModel};

/// The nodes, the clients, and the messages between them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(super) nodes: [Node; 3],
    pub(super) clients: [Client; CLIENTS],
    pub(super) network: Network,
    pub(super) order: OrderHistory,
    pub(super) faults_left: u8,
}

impl State {
    pub(super) fn new(model: &WaitlistModel) -> Self {
        let mut state = Self {
            nodes: Default::default(),
            clients: std::array::from_fn(|index| Client::new(index as u8, model.rounds[index])),
            network: Network::new(model.timing),
            order: OrderHistory::default(),
            faults_left: model.fault_budget,
        };
        match model.start {
            Start::Free => {}
            Start::Held => {
                state.clients[0].stage = Stage::Holding;
                state.nodes.iter_mut().for_each(|node| node.key = Some(0));
            }
            Start::ThreeHeads => {
                for (client, node) in QUORUM.all().iter().enumerate() {
                    state.clients[client].begin(true, &mut state.network);
                    let lane = Lane { client: client as u8, node, kind: Kind::ListRequests };
                    state.apply(model, Action::Deliver(lane));
                }
            }
        }
        state
    }

    /// The lane of each message that can arrive.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = Lane> {
        self.network.lanes().filter(|lane| !(lane.is_to_client() && self.client(lane.client).paused))
    }

    pub(super) fn client(&self, client: u8) -> &Client {
        &self.clients[usize::from(client)]
    }

    /// The oldest message that is not delayed.
    fn next_in_order(&self) -> Option<Lane> {
        self.in_flight().find(|lane| !self.network.is_delayed(*lane))
    }

    pub(super) fn deliveries(&self, actions: &mut Vec<Action>) {
        if let Some(lane) = self.next_in_order() {
            actions.push(Action::Deliver(lane));
            actions.extend(self.network.can_delay().then_some(Action::Delay(lane)));
        }
        actions.extend(self.in_flight().filter(|lane| self.network.is_delayed(*lane)).map(Action::Deliver));
        actions.dedup();
    }

    /// The timeouts that can occur once no message is in flight.
    pub(super) fn timers(&self, model: &WaitlistModel, actions: &mut Vec<Action>) {
        let polls =
            |client: &Client| client.has_timer() && !client.paused && model.mutant != Some(Mutant::NoPolling);
        actions.extend((0..CLIENTS).filter(|index| polls(&self.clients[*index])).map(Action::Wake));
        for (id, node) in QUORUM.all().iter().zip(&self.nodes) {
            if let Some(turn) = &node.turn {
                let client = self.client(turn.member.client);
                let polls_first = client.waits_as(turn.member) && client.has_turn_notice && polls(client);
                actions.extend((!polls_first).then_some(Action::ExpireTurn(id)));
            }
            if node.key.is_some_and(|owner| self.client(owner).stage == Stage::Dead) {
                actions.push(Action::ExpireKey(id));
            }
        }
    }

    /// What the applications can do, at any time.
    pub(super) fn application_actions(&self, actions: &mut Vec<Action>) {
        for (index, client) in self.clients.iter().enumerate() {
            match client.stage {
                Stage::Idle if client.rounds > 0 => {
                    actions.extend([Action::Try(index), Action::Enter(index)])
                }
                Stage::Holding => actions.push(Action::Release(index)),
                _ if client.paused => actions.push(Action::Resume(index)),
                _ => {}
            }
        }
    }

    pub(super) fn faults(&self, model: &WaitlistModel, actions: &mut Vec<Action>) {
        if self.faults_left == 0 {
            return;
        }
        let clients =
            |test: fn(&Client) -> bool| (0..CLIENTS).filter(move |index| test(&self.clients[*index]));
        for fault in model.faults {
            match fault {
                Fault::LostNotice => {
                    actions.extend(
                        self.next_in_order().filter(|lane| lane.kind == Kind::Notices).map(Action::Lose),
                    );
                }
                Fault::Kill => actions.extend(clients(Client::wants_lock).map(Action::Kill)),
                Fault::Cancel => actions.extend(clients(Client::wants_lock).map(Action::Cancel)),
                Fault::EarlyHint => actions.extend(clients(Client::wants_lock).map(Action::Hint)),
                Fault::Pause => {
                    actions.extend(
                        clients(|client| client.stage == Stage::Waiting && !client.paused).map(Action::Pause),
                    );
                }
                Fault::Expiry => {
                    actions.extend(clients(|client| client.stage == Stage::Holding).map(Action::Kill))
                }
                Fault::LostList => {
                    let has_list = |id: &NodeId| self.nodes[id.index()].all_entries().next().is_some();
                    actions.extend(QUORUM.all().iter().filter(has_list).map(Action::LoseList));
                }
            }
        }
    }

    pub(super) fn apply(&mut self, model: &WaitlistModel, action: Action) {
        use Action::*;
        if let Try(client) | Enter(client) = action {
            self.clients[client].rounds -= 1;
            self.order.began(client);
        }
        if let Lose(_) | Kill(_) | Pause(_) | Cancel(_) | LoseList(_) | Hint(_) = action {
            self.faults_left -= 1;
        }
        match action {
            Try(client) => self.clients[client].begin(false, &mut self.network),
            Enter(client) => self.clients[client].begin(true, &mut self.network),
            Release(client) => self.clients[client].release(&mut self.network),
            Deliver(lane) => self.deliver(model, lane),
            Delay(lane) => self.network.delay(lane),
            Wake(client) if model.mutant == Some(Mutant::FreshTicket) => {
                self.clients[client].reenter(&mut self.network)
            }
            Wake(client) => self.clients[client].handle(Input::Wake, &mut self.network),
            Hint(client) => self.clients[client].handle(Input::Vacated, &mut self.network),
            ExpireTurn(node) => self.nodes[node.index()].turn = None,
            ExpireKey(node) => self.nodes[node.index()].key = None,
            Resume(client) => self.clients[client].paused = false,
            Lose(lane) => drop(self.network.take(lane)),
            Kill(client) => self.clients[client].stop(Stage::Dead),
            Pause(client) => self.clients[client].paused = true,
            Cancel(client) => self.clients[client].cancel(&mut self.network),
            LoseList(node) => {
                let node = &mut self.nodes[node.index()];
                *node = Node { key: node.key, ..Node::default() };
            }
        }
        self.drop_irrelevant();
        while model.timing == Timing::AnyRequestOrder
            && let Some(lane) = { self.in_flight().find(|lane| lane.is_to_client()) }
        {
            self.deliver(model, lane);
            self.drop_irrelevant();
        }
        if model.mutant == Some(Mutant::TurnIsLock) {
            self.clients.iter_mut().for_each(|client| client.presume_win(&mut self.network));
        }
        let mut may_lose_protection = [false; CLIENTS];
        match action {
            _ if model.protection == Protection::UntilServed => {}
            ExpireTurn(_) | LoseList(_) => may_lose_protection.fill(self.faults_left < model.fault_budget),
            Deliver(lane) if lane.kind == Kind::LockRequests => {
                may_lose_protection[usize::from(lane.client)] = true
            }
            _ => {}
        }
        self.order.observe(&self.clients, &self.nodes, may_lose_protection);
    }

    fn drop_irrelevant(&mut self) {
        let clients = &self.clients;
        self.network.retain(|lane, message| {
            !lane.is_to_client() || clients[usize::from(lane.client)].is_relevant(message)
        });
    }

    fn deliver(&mut self, model: &WaitlistModel, lane: Lane) {
        let Some(message) = self.network.take(lane) else { return };
        if lane.is_to_client() {
            self.clients[usize::from(lane.client)].receive(
                lane.node,
                message,
                &mut self.network,
                model.mutant,
            );
        } else {
            self.execute(model, lane, message);
        }
    }

    fn execute(&mut self, model: &WaitlistModel, lane: Lane, request: Message) {
        let listening = self.clients.each_ref().map(|client| client.stage != Stage::Dead);
        let mut script =
            ScriptContext { node: &mut self.nodes[lane.node.index()], listening, notices: Vec::new() };
        let mut reply = None;
        let mut released = false;
        match request {
            Message::Enter(member, _) if model.denied[usize::from(lane.client)] => {
                reply = Some(Message::Listed(member, Reply::Denied));
            }
            Message::Enter(member, ticket) => {
                reply =
                    Some(Message::Listed(member, Reply::Listed(node::enter(&mut script, &member, ticket))))
            }
            Message::Leave(member) => node::leave(&mut script, &member),
            Message::Acquire(member, rank, outcome) => {
                let is_gated = rank != Rank::Unordered && model.mutant != Some(Mutant::NoGate);
                let granted = script.acquire(lane.client, member, is_gated);
                reply = Some(Message::AcquireReply { member, outcome, granted });
            }
            Message::Release => released = script.release(lane.client),
            _ => unreachable!("only requests are sent to a node"),
        }
        let subscribers = self.clients.iter().filter(|client| released && client.subscribed);
        let announced = subscribers.map(|client| (client.member, Message::Released(client.member)));
        let notices =
            script.notices.into_iter().map(|(member, notice)| (member, Message::Notice(member, notice)));
        let from = NodeSet::only(lane.node);
        for (member, message) in announced.chain(notices) {
            // Drop repeated notices to a paused waiter, which would otherwise accumulate without bound.
            let paused = self.clients[usize::from(member.client)].paused;
            if !(paused && self.network.contains(member.client, lane.node, message)) {
                self.network.send(member.client, from, message);
            }
        }
        if let Some(reply) = reply {
            self.network.send(lane.client, from, reply);
        }
    }
}
