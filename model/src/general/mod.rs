//! The most general client: everything that clients may do, and no policy.
//!
//! An attempt has any node do any request at any moment: a grant with any hint, also a second one,
//! and a confirm of any number. It counts every answer it ever got, and wins each number that a
//! quorum has answered with one epoch. A client that follows the winning rule can only do less of
//! this, or later; so where the order of tokens holds here, it holds for every such client, those
//! included that nobody has written yet. Nodes are the shipped reference, and joiners the shipped
//! [`redfence_proto::rejoin::Rejoin`]: any number at once, each of which may stop anywhere. Their copies
//! are empty here; the keys that a copy can leave are in [`world`].
//!
//! What takes no step, because the worst moment for it is known:
//!
//! | what | when it happens here | why none is worse |
//! |---|---|---|
//! | an answer is heard, an attempt wins | when the node answers | a later win is before the start of fewer attempts |
//! | an attempt starts | with its first grant | an earlier start is after fewer wins |
//! | a key ends or is released | with the next grant there ([`Settings::ends`]: any time) | a key that has ended only refuses confirms |
//! | a joiner hears an answer | when the node answers | it only waits for all of them, and what it asks next may take any time |
//! | a joiner that works alone begins, looks and claims, once nothing can be lost any more | at once | no client can tell |
//!
//! A request that changes nothing and tells nothing new takes no step either.
//!
//! Whatever is wrong is wrong between two attempts. Any number of others ([`Settings::others`]) need no
//! answers of their own: they reach the two only by what they do to nodes. A node raises its number for
//! them and gives them its key; that is one action, at any moment, to any number.

mod order;
mod state;

use redfence_proto::mutant::Mutants;
use redfence_proto::node::execute_mutated;
use redfence_proto::rejoin::Command;
use redfence_proto::{Quorum, Reply, Request, Stand, Ttl};

use crate::check::System;
use crate::world::{self, JoinTask, Joiner, JoinerAction, Node, Reduction, Signer, Time};

pub use order::Property;
pub use state::State;

/// The largest number a request may lead to, in any world: answers are kept as bits.
pub const MAX_NUMBER: u8 = 7;

/// What a world of general clients is built from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The largest number a request may lead to.
    pub max: u8,
    /// How often a node may lose its data.
    pub wipes: u8,
    /// How often a node may be restarted with its data, and the key in them.
    pub restarts: u8,
    /// All nodes begin new and empty.
    pub fresh: bool,
    /// What becomes of a node that lost its data.
    pub rejoin: Rejoin,
    /// What wins.
    pub rule: Rule,
    /// Keys also end when nobody asks for one.
    pub ends: bool,
    /// Any number of attempts more, whose tokens nobody looks at.
    pub others: bool,
    /// Count states once that differ only in the numbering of nodes and attempts.
    pub symmetric: bool,
    /// The mutant that nodes and joiners have in them, if any.
    pub mutants: Mutants,
}

/// What wins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// A quorum of nodes has answered one number and one epoch.
    Shipped,
    /// A mutant: epochs are not compared.
    EpochIgnored,
    /// A mutant: one node fewer.
    Minority,
}

/// What becomes of a node that lost its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejoin {
    /// It stays empty.
    Never,
    /// It joins.
    Joined {
        /// Those who join nodes, each once and whenever it likes.
        tasks: &'static [JoinTask],
        /// Each of them sees all nodes as they are at one moment.
        snapshots: bool,
        /// What of theirs may arrive a second time, at any later moment.
        twice: Twice,
    },
    /// It starts again by itself, in the epoch it had, from a number that it takes from a clock.
    Clock(Clock),
}

/// What a joiner asks of a node twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Twice {
    /// Nothing.
    Never,
    /// An admission.
    Admissions,
    /// A raise, too.
    RaisesAndAdmissions,
}

impl Twice {
    fn includes(self, command: &Command) -> bool {
        match command {
            Command::Join { request: Request::Admit { .. }, .. } => self >= Self::Admissions,
            Command::Join { request: Request::Raise { .. }, .. } => self >= Self::RaisesAndAdmissions,
            _ => false,
        }
    }
}

/// What a clock is known to be at or above.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clock {
    /// Every number that any node has ever had.
    EveryNumber,
    /// Every token that has been won.
    EveryToken,
}

impl Settings {
    /// Nothing goes wrong.
    pub const BASIC: Self = Self {
        max: 4,
        wipes: 0,
        restarts: 0,
        fresh: false,
        rejoin: Rejoin::Never,
        rule: Rule::Shipped,
        ends: false,
        others: false,
        symmetric: true,
        mutants: Mutants::NONE,
    };
}

/// One step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Action {
    /// A node grants.
    Grant {
        /// The attempt that asked, by its number.
        attempt: u8,
        /// The node that answers, by its number.
        node: u8,
        /// What it is told of other nodes' numbers.
        hint: u8,
    },
    /// A node confirms.
    Confirm {
        /// The attempt that asked, by its number.
        attempt: u8,
        /// The node that answers, by its number.
        node: u8,
        /// The number it is asked to rise to.
        number: u8,
    },
    /// A node grants to somebody else.
    Other {
        /// The node, by its number.
        node: u8,
        /// What it is told of other nodes' numbers.
        hint: u8,
    },
    /// The key of a node ends.
    End(u8),
    /// A node loses its data.
    Wipe(u8),
    /// A node that lost its data starts again, by its clock.
    Return(u8),
    /// A node is restarted with its data.
    Restart(u8),
    /// A joiner, by its number, does something. None gives up waiting for a node or dies: it may stop
    /// anywhere, since what it asks may never arrive.
    Joiner(u8, JoinerAction),
}

/// A world of `A` attempts at `N` nodes.
#[derive(Clone, Copy, Debug)]
pub struct General<const N: usize, const A: usize> {
    settings: Settings,
    /// For nodes and joiners.
    world: world::Settings,
}

impl<const N: usize, const A: usize> General<N, A> {
    /// All whose tokens nobody looks at have one name.
    const SOMEBODY_ELSE: u8 = A as u8;

    /// Builds one.
    ///
    /// # Panics
    /// If numbers may exceed [`MAX_NUMBER`].
    pub const fn new(settings: Settings) -> Self {
        assert!(settings.max <= MAX_NUMBER, "answers are kept as bits");
        let world = world::Settings {
            nodes: N,
            mutants: settings.mutants,
            reduction: Reduction::PartialOrder,
            ..world::Settings::BASIC
        };
        Self { settings, world }
    }

    /// What it is built from.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// How many equal answers win.
    fn needed(&self) -> usize {
        let needed = Quorum::of(N).needed();
        if self.settings.rule == Rule::Minority { needed - 1 } else { needed }
    }

    /// What a node becomes by a request of an attempt, and where it says it stands.
    fn asked(&self, node: &Node, attempt: u8, action: Action) -> Option<(Node, Stand)> {
        let owner = Signer::new(attempt, 0).owner();
        let mut reference = node.reference();
        let request = match action {
            Action::Grant { hint, .. } | Action::Other { hint, .. } => {
                if !self.settings.ends {
                    reference.expire();
                }
                Request::Acquire { owner, ttl: Ttl::MAX, hint: u64::from(hint) }
            }
            Action::Confirm { number, .. } => Request::Confirm { owner, number: u64::from(number) },
            _ => return None,
        };
        let done = execute_mutated(&mut reference, request, self.settings.mutants);
        let Ok(Reply::Mine(stand)) = done else { return None };
        let mut after = *node;
        after.take(&reference, Time::Untimed);
        (stand.number <= u64::from(self.settings.max)).then_some((after, stand))
    }

    /// Requests of an attempt that change a node or tell something new.
    fn requests(&self, state: &State<N, A>, attempt: u8, node: u8, actions: &mut Vec<Action>) {
        let at = usize::from(node);
        let numbers = 0..=self.settings.max;
        let grants = numbers.clone().map(|hint| Action::Grant { attempt, node, hint });
        let confirms = numbers.map(|number| Action::Confirm { attempt, node, number });
        let mut known: [Option<(Node, Stand)>; 2 * MAX_NUMBER as usize + 2] = [None; _];
        for (action, place) in grants.chain(confirms).zip(0..) {
            let Some(outcome) = self.asked(&state.nodes[at], attempt, action) else { continue };
            let (after, stand) = outcome;
            let nothing_new = after == state.nodes[at] && state.has_heard(attempt, node, stand);
            // Other hints and numbers that come to the same.
            if nothing_new || known[..place].contains(&Some(outcome)) {
                continue;
            }
            known[place] = Some(outcome);
            actions.push(action);
        }
    }

    /// What a node becomes by the grant to somebody else.
    fn given_away(&self, state: &State<N, A>, action: Action) -> Option<Node> {
        let Action::Other { node, .. } = action else { return None };
        Some(self.asked(&state.nodes[usize::from(node)], Self::SOMEBODY_ELSE, action)?.0)
    }

    /// Grants to others that change a node, each in its own way. To confirm a number raises it no
    /// further than a grant.
    fn requests_of_others(&self, state: &State<N, A>, node: u8, actions: &mut Vec<Action>) {
        let mut known = vec![state.nodes[usize::from(node)]];
        for action in (0..=self.settings.max).map(|hint| Action::Other { node, hint }) {
            if let Some(after) = self.given_away(state, action).filter(|after| !known.contains(after)) {
                known.push(after);
                actions.push(action);
            }
        }
    }

    /// What happens to nodes whatever anybody asks of them.
    fn mishaps(&self, state: &State<N, A>, actions: &mut Vec<Action>) {
        for (at, node) in state.nodes.iter().zip(0u8..) {
            if self.settings.ends && at.signer.is_somebody() {
                actions.push(Action::End(node));
            }
            if state.wipes > 0 && *at != Node::default() && state.may_forget(node) {
                actions.push(Action::Wipe(node));
            }
            if state.restarts > 0 && (at.epoch > 0 || at.joining > 0) {
                actions.push(Action::Restart(node));
            }
            if matches!(self.settings.rejoin, Rejoin::Clock(_)) && at.epoch == 0 {
                actions.push(Action::Return(node));
            }
        }
    }

    fn joiner_steps(&self, state: &State<N, A>, actions: &mut Vec<Action>) {
        let Rejoin::Joined { twice, snapshots, .. } = self.settings.rejoin else { return };
        for (joiner, id) in state.joiners.iter().zip(0u8..) {
            let mut add = |action| actions.push(Action::Joiner(id, action));
            if !joiner.has_begun() && state.calls_for_a_join() {
                add(JoinerAction::Begin);
            }
            let at_once = snapshots && joiner.is_looking();
            if at_once {
                add(JoinerAction::Look);
            }
            for (index, node) in (0..N).zip(0u8..) {
                if let Some(request) = joiner.call(index).filter(|_| !at_once) {
                    add(JoinerAction::Ask(node));
                    if twice.includes(request) && joiner.has_room(index) {
                        add(JoinerAction::AskTwice(node));
                    }
                }
                if joiner.stale(index).is_some() {
                    add(JoinerAction::ArriveLate(node));
                }
            }
        }
    }

    fn hear(&self, state: &mut State<N, A>, attempt: u8, node: u8, action: Action) {
        let at = usize::from(node);
        let Some((after, stand)) = self.asked(&state.nodes[at], attempt, action) else { return };
        if !state.has_begun(attempt) {
            state.before[usize::from(attempt)] = self.largest_token(state);
        }
        state.nodes[at] = after;
        state.answer(attempt, node, stand);
        if matches!(action, Action::Grant { .. }) {
            state.granted(attempt, node);
        }
    }

    /// The number from which a node starts by its clock.
    fn clock(&self, state: &State<N, A>, clock: Clock) -> u8 {
        match clock {
            Clock::EveryNumber => state.nodes.iter().filter_map(|node| node.high).fold(state.lost, u8::max),
            Clock::EveryToken => self.largest_token(state),
        }
    }

    fn wipe(&self, state: &mut State<N, A>, node: u8) {
        let at = &mut state.nodes[usize::from(node)];
        state.wipes -= 1;
        if self.settings.rejoin == Rejoin::Clock(Clock::EveryNumber) {
            state.lost = state.lost.max(at.high.unwrap_or(0));
        }
        let lost = at.lost || at.high.is_some();
        at.with(Time::Untimed, |node| node.wipe());
        at.lost = lost;
    }

    fn restart(&self, state: &mut State<N, A>, node: u8) {
        state.restarts -= 1;
        state.nodes[usize::from(node)].restarted = true;
        // Whatever is asked of it next, a greeting comes first: it might as well come now.
        if self.settings.mutants.name() != Some("ungreeted-votes") {
            state.nodes[usize::from(node)].obey(&self.world, &Command::Probe);
        }
    }

    fn take(&self, state: &mut State<N, A>, action: Action) {
        match action {
            Action::Grant { attempt, node, .. } | Action::Confirm { attempt, node, .. } => {
                self.hear(state, attempt, node, action);
            }
            Action::Other { node, .. } => {
                if let Some(after) = self.given_away(state, action) {
                    state.nodes[usize::from(node)] = after;
                }
            }
            Action::End(node) => state.nodes[usize::from(node)].with(Time::Untimed, |node| node.expire()),
            Action::Wipe(node) => self.wipe(state, node),
            Action::Return(node) => {
                if let Rejoin::Clock(clock) = self.settings.rejoin {
                    let number = self.clock(state, clock);
                    state.nodes[usize::from(node)] = Node::member(&self.world, number);
                }
            }
            Action::Restart(node) => self.restart(state, node),
            Action::Joiner(joiner, action) => state.join(&self.world, joiner, action),
        }
        if state.wipes == 0 && state.restarts == 0 {
            state.hurry(&self.world);
        }
    }
}

impl<const N: usize, const A: usize> System for General<N, A> {
    type State = State<N, A>;
    type Action = Action;

    fn start(&self) -> State<N, A> {
        let joiners = match self.settings.rejoin {
            Rejoin::Joined { tasks, .. } => tasks.iter().map(|task| Joiner::new(*task)).collect(),
            Rejoin::Never | Rejoin::Clock(_) => Vec::new(),
        };
        let node = if self.settings.fresh { Node::default() } else { Node::member(&self.world, 0) };
        State::new(&self.settings, node, joiners)
    }

    fn enabled(&self, state: &State<N, A>, actions: &mut Vec<Action>) {
        for attempt in (0u8..).take(A) {
            for node in (0u8..).take(N) {
                self.requests(state, attempt, node, actions);
            }
            // Attempts that have not begun are all alike.
            if self.settings.symmetric && !state.has_begun(attempt) {
                break;
            }
        }
        if self.settings.others {
            (0u8..).take(N).for_each(|node| self.requests_of_others(state, node, actions));
        }
        self.mishaps(state, actions);
        self.joiner_steps(state, actions);
    }

    fn step(&self, state: &State<N, A>, action: Action) -> State<N, A> {
        let mut next = state.clone();
        self.take(&mut next, action);
        next
    }
}
