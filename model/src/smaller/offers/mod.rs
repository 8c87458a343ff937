//! The write of one locked update offers its lease, while an heir waits at the granting server.
//!
//! Servers run the protocol's [`Ending`]. The client is described by hand. Each request looks up its lease, acts on
//! the store and ends the lease in separate steps, so copies of a write and a release can overlap at one server too.

pub(crate) mod scenarios;

use redfence_proto::memory::update::offer::Ending;
use stateright::{Model, Property};

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OffersModel {
    /// How many copies of its writes the client sends in total.
    pub(crate) sends: u8,
    /// Whether a server of release 0.9.0 takes part, which ignores the offer.
    pub(crate) has_old_server: bool,
    /// Whether a proxy sends one copy twice, which its client does not notice.
    pub(crate) has_resending_proxy: bool,
    pub(crate) mutant: Option<Mutant>,
}

/// Wrong rules that the search must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutant {
    /// The heir gets a new lease ID, but an interrupted client still sends its release.
    OnlyNewId,
    /// Any server releases the lease after a repetition.
    RepetitionReleases,
    /// The granting server passes the lease on after a repetition.
    RepetitionPassesOn,
    /// The client releases after an answer that ignores the offer, also if it has resent the write.
    ReleasesAfterResending,
    /// A request that has found the lease at the granting server releases it, although it was passed on meanwhile.
    ForgetsPassing,
    /// Another server acts on a withdrawal while the lease can still be passed on.
    WithdrawsEarly,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Server {
    Granting,
    Other,
    Old,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Client {
    /// Its function runs, and no write can be applied.
    Computing,
    /// It has sent this many copies of a write, and has no answer.
    Offering(u8),
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Kind {
    /// A copy of the write that expects this version.
    Write(u8),
    Release,
    /// Withdraws the offer of the write that expects this version.
    GiveUp(u8),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Stage {
    InFlight,
    LookedUp,
    Applied {
        is_repetition: bool,
    },
    /// It has found the write not applied, and will release.
    Releasing,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Request {
    kind: Kind,
    server: Server,
    stage: Stage,
    /// What its lookup has found.
    is_granted_here: bool,
}

/// What the granting server knows about the first holder's lease ID.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Registration {
    Held,
    Released,
    PassedOn,
    /// After a restart.
    Forgotten,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct State {
    client: Client,
    /// The version that the client has read last.
    read: u8,
    /// Sorted, because their order means nothing.
    requests: Vec<Request>,
    registration: Registration,
    /// Whether the nodes have the lease's owner value. The heir never releases it here.
    is_locked: bool,
    has_heir: bool,
    version: u8,
    /// The version that the client's applied write has replaced.
    replaced: Option<u8>,
    /// Whether the lease is too old to be passed on.
    is_old: bool,
    sends: u8,
    has_rival_written: bool,
    has_proxy_resent: bool,
    /// Whether the granting server has restarted or, beside a server of 0.9.0, a write was resent or given up.
    is_disturbed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Send(Server),
    /// The client's function raises, or its call is cancelled. Its last request goes to this server.
    Interrupt(Server),
    /// The proxy sends this request to another server too.
    Duplicate(Request, Server),
    /// A request takes its next step. If that answers it, the client receives the answer or not.
    Perform(Request, Reply),
    RivalWrite,
    Restart,
    /// The lease becomes too old to be passed on.
    Age,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    /// The client receives it. A release that follows goes to this server.
    Arrives(Server),
    IsLost,
}

/// The answer to a write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Conflict,
    LeaseEnded,
    OfferIgnored,
}

impl State {
    fn send(&mut self, kind: Kind, server: Server) {
        self.requests.push(Request { kind, server, stage: Stage::InFlight, is_granted_here: false });
    }
}

impl OffersModel {
    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn servers(&self) -> &'static [Server] {
        if self.has_old_server {
            &[Server::Granting, Server::Other, Server::Old]
        } else {
            &[Server::Granting, Server::Other]
        }
    }

    /// Puts the request back unless it has ended.
    fn perform(&self, state: &mut State, mut request: Request) -> Option<Answer> {
        match (request.stage, request.kind) {
            (Stage::InFlight, _) => {
                request.is_granted_here =
                    request.server == Server::Granting && state.registration == Registration::Held;
                request.stage = Stage::LookedUp;
            }
            (Stage::LookedUp, Kind::GiveUp(expected)) if !request.is_granted_here => {
                if request.server == Server::Old || state.replaced == Some(expected) {
                    return None;
                }
                if state.is_old || self.has(Mutant::WithdrawsEarly) {
                    request.stage = Stage::Releasing;
                }
            }
            (Stage::Releasing, _) | (_, Kind::Release | Kind::GiveUp(_)) => {
                self.release(state, request);
                return None;
            }
            (Stage::LookedUp, Kind::Write(expected)) if state.replaced == Some(expected) => {
                request.stage = Stage::Applied { is_repetition: true };
            }
            (Stage::LookedUp, Kind::Write(expected)) if state.version == expected => {
                state.version += 1;
                state.replaced = Some(expected);
                request.stage = Stage::Applied { is_repetition: false };
            }
            (Stage::LookedUp, Kind::Write(_)) => return Some(Answer::Conflict),
            (Stage::Applied { .. }, _) if request.server == Server::Old => return Some(Answer::OfferIgnored),
            (Stage::Applied { is_repetition }, _) => {
                self.end_lease(state, request, is_repetition);
                return Some(Answer::LeaseEnded);
            }
        }
        state.requests.push(request);
        None
    }

    fn end_lease(&self, state: &mut State, request: Request, is_repetition: bool) {
        let ending = match Ending::of(request.is_granted_here, is_repetition) {
            Ending::Leave if self.has(Mutant::RepetitionReleases) => Ending::Release,
            Ending::Release if request.is_granted_here && self.has(Mutant::RepetitionPassesOn) => {
                Ending::PassOn
            }
            ending => ending,
        };
        match ending {
            Ending::PassOn if state.registration == Registration::Held && !state.is_old => {
                state.registration = Registration::PassedOn;
                state.has_heir = true;
            }
            Ending::PassOn | Ending::Release => self.release(state, request),
            Ending::Leave => {}
        }
    }

    fn release(&self, state: &mut State, request: Request) {
        // Only the granting server can tell the first holder's lease ID from the heir's, until it restarts.
        if request.server == Server::Granting {
            match state.registration {
                Registration::PassedOn if !self.has(Mutant::ForgetsPassing) => return,
                Registration::Held => state.registration = Registration::Released,
                _ => {}
            }
        }
        state.is_locked = false;
    }

    fn receive(&self, state: &mut State, answer: Answer, copies: u8, next_server: Server) {
        state.client = Client::Done;
        match answer {
            Answer::Conflict => {
                state.client = Client::Computing;
                state.read = state.version;
            }
            Answer::OfferIgnored if copies == 1 || self.has(Mutant::ReleasesAfterResending) => {
                state.send(Kind::Release, next_server);
            }
            Answer::OfferIgnored | Answer::LeaseEnded => {}
        }
    }
}

impl Model for OffersModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            client: Client::Computing,
            read: 0,
            requests: Vec::new(),
            registration: Registration::Held,
            is_locked: true,
            has_heir: false,
            version: 0,
            replaced: None,
            is_old: false,
            sends: 0,
            has_rival_written: false,
            has_proxy_resent: false,
            is_disturbed: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for &server in self.servers() {
            if state.client != Client::Done {
                actions.push(Action::Interrupt(server));
                if state.sends < self.sends {
                    actions.push(Action::Send(server));
                }
            }
        }
        for &request in &state.requests {
            actions.push(Action::Perform(request, Reply::IsLost));
            let is_write = matches!(request.kind, Kind::Write(_));
            let may_resend = self.has_resending_proxy && !state.has_proxy_resent;
            for &server in self.servers() {
                if is_write && request.stage != Stage::InFlight {
                    actions.push(Action::Perform(request, Reply::Arrives(server)));
                }
                if is_write && may_resend {
                    actions.push(Action::Duplicate(request, server));
                }
            }
        }
        if !state.is_old {
            actions.push(Action::Age);
        }
        if !state.has_rival_written {
            actions.push(Action::RivalWrite);
        }
        if state.registration != Registration::Forgotten {
            actions.push(Action::Restart);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Send(server) => {
                let copies = if let Client::Offering(copies) = state.client { copies + 1 } else { 1 };
                state.client = Client::Offering(copies);
                state.is_disturbed |= copies > 1 && self.has_old_server;
                state.sends += 1;
                state.send(Kind::Write(state.read), server);
            }
            Action::Interrupt(server) => {
                let is_offered = state.client != Client::Computing;
                let releases = !is_offered || self.has(Mutant::OnlyNewId);
                state.send(if releases { Kind::Release } else { Kind::GiveUp(state.read) }, server);
                state.client = Client::Done;
                state.is_disturbed |= is_offered && self.has_old_server;
            }
            Action::Duplicate(request, server) => {
                state.send(request.kind, server);
                state.has_proxy_resent = true;
                state.is_disturbed |= self.has_old_server;
            }
            Action::Perform(request, reply) => {
                let index = state.requests.iter().position(|other| *other == request)?;
                state.requests.remove(index);
                let answer = self.perform(&mut state, request);
                if let (Some(answer), Reply::Arrives(next_server), Client::Offering(copies)) =
                    (answer, reply, state.client)
                    && request.kind == Kind::Write(state.read)
                {
                    self.receive(&mut state, answer, copies, next_server);
                }
            }
            Action::Age => state.is_old = true,
            Action::RivalWrite => {
                state.version += 1;
                state.has_rival_written = true;
            }
            Action::Restart => {
                state.registration = Registration::Forgotten;
                state.is_disturbed = true;
                // The requests that it was serving end. Those in flight reach the new process.
                state
                    .requests
                    .retain(|request| request.server != Server::Granting || request.stage == Stage::InFlight);
            }
        }
        state.requests.sort_unstable();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("heir-keeps-lease", |_, state: &State| !state.has_heir || state.is_locked),
            // After a disturbance, the lease may be left to expire.
            Property::always("lease-is-freed", |_, state: &State| {
                let has_ended = state.client == Client::Done && state.requests.is_empty();
                !has_ended || state.is_disturbed || state.has_heir || !state.is_locked
            }),
            Property::sometimes("heir-survives-restart", |_, state: &State| {
                state.has_heir && state.registration == Registration::Forgotten
            }),
        ]
    }
}

fn name_of(server: Server) -> &'static str {
    match server {
        Server::Granting => "the granting server",
        Server::Other => "another server",
        Server::Old => "a server of 0.9.0",
    }
}

/// A step in words.
pub(crate) fn describe(before: &State, action: Action, after: &State) -> String {
    let request = match action {
        Action::Send(server) => return format!("the client sends its write to {}", name_of(server)),
        Action::Interrupt(server) => {
            return format!("the client is interrupted, and sends its last request to {}", name_of(server));
        }
        Action::Duplicate(_, server) => return format!("a proxy sends the write to {} too", name_of(server)),
        Action::RivalWrite => return format!("a writer without the lock writes version {}", after.version),
        Action::Age => return "the lease becomes too old to be passed on".to_owned(),
        Action::Restart => return "the granting server restarts".to_owned(),
        Action::Perform(request, _) => request,
    };
    let step = match (request.stage, request.kind) {
        (Stage::InFlight, _) => "looks up the lease",
        _ if after.has_heir && !before.has_heir => "passes the lease to the heir",
        _ if before.is_locked && !after.is_locked => "releases the lease",
        (Stage::LookedUp, Kind::GiveUp(_)) if after.requests.len() == before.requests.len() => {
            "finds the write not applied"
        }
        _ if after.version > before.version => "applies the write",
        (Stage::LookedUp, Kind::Write(expected)) if before.replaced == Some(expected) => {
            "finds the write applied"
        }
        (Stage::LookedUp, Kind::Write(_)) => "refuses the write",
        _ => "leaves the lease as it is",
    };
    format!("{} {step}", name_of(request.server))
}
