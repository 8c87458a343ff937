//! Takes a random run of the whole model, and searches the reduced model for one with the same observations.

use std::collections::{HashMap, VecDeque};
use std::fmt::Write;
use std::ops::Range;
use std::sync::Arc;

use super::super::leftovers::Leftover;
use super::super::state::{ReducedState, Step};
use super::super::{Reduced, dead_variables, is_reducible};
use crate::check::System;
use crate::world::{Action, App, Client, Node, Property, Settings, Slot, State, World};

const MAX_STEPS: usize = 200;

/// Counts of runs.
#[derive(Default, Debug)]
pub(super) struct Tally {
    pub(super) followed: u64,
    /// Followed runs in which two attempts won.
    pub(super) contended: u64,
    /// Runs whose search has reached its limit, and shows nothing.
    pub(super) cut: u64,
}

/// The end of the search for one run.
enum Search {
    Followed,
    Cut,
    /// The index of the first observation that the reduced model cannot make.
    Missed(usize),
}

/// An error in one reduction.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Sabotage {
    /// Dead variables: the nodes count as dead between two attempts.
    ResetNodesEarly,
    /// Dead variables: a write counts as dead once its lease has ended.
    ResetLateWriter,
    /// Stuttering: no client pauses, even before its write.
    OmitPauses,
    /// Stuttering: no client is cut off, even before its write.
    OmitPartitions,
    /// Abstraction: an attempt fails only at its deadline.
    OmitFailures,
    /// Abstraction: a grant is lost with its attempt.
    ForgetLateGrants,
    /// Abstraction: a confirm is lost with its attempt.
    ForgetLateConfirms,
    /// Transactions: a reply arrives at once although a fault can delete the key first.
    MergeDespiteKeyLoss,
    /// Transactions: a reply arrives at once although the key can expire first.
    MergeDespiteShortKey,
    /// Abstraction: a second attempt has no hint.
    OmitHints,
    /// Abstraction: no leftover arrives before a joiner reads a counter.
    HideLeftoversFromJoiner,
}

pub(super) struct Simulation<const N: usize, const C: usize> {
    whole: Arc<World<N, C>>,
    reduced: Reduced<N, C>,
    sabotage: Option<Sabotage>,
}

/// An action is taken once in this many draws.
#[derive(Clone, Copy)]
struct Odds {
    begin: usize,
    other: usize,
}

/// A run of the whole model.
struct Run {
    actions: Vec<Action>,
    /// Each observation that differs from the one before, with the number of actions that lead to it.
    observations: Vec<(String, usize)>,
    winners: usize,
}

impl<const N: usize, const C: usize> Simulation<N, C> {
    pub(super) fn new(settings: Settings, sabotage: Option<Sabotage>) -> Self {
        assert!(is_reducible(&settings, Property::TokenOrder));
        let whole = Arc::new(World::new(settings));
        Self { reduced: Reduced(whole.clone()), whole, sabotage }
    }

    /// Follows the runs with these seeds, or describes the first that cannot be followed.
    pub(super) fn follow_runs(
        &self,
        seeds: Range<u64>,
        max_expanded: usize,
        tally: &mut Tally,
    ) -> Result<(), String> {
        for seed in seeds {
            let run = self.random_run(seed);
            match self.follow(&run, max_expanded) {
                Search::Followed => {
                    tally.followed += 1;
                    tally.contended += u64::from(run.winners > 1);
                }
                Search::Cut => tally.cut += 1,
                Search::Missed(index) => {
                    let (observation, steps) = &run.observations[index];
                    return Err(format!("seed {seed}: {:?}\nleads to {observation}", &run.actions[..*steps]));
                }
            }
        }
        Ok(())
    }

    fn random_run(&self, seed: u64) -> Run {
        let mut random = fastrand::Rng::with_seed(seed);
        let other = random.usize(1..=12);
        // In some runs the attempts overlap, and in others they begin after earlier keys have expired.
        let odds = Odds { begin: other << random.usize(..=4), other };
        let mut state = self.whole.start();
        let mut run = Run { actions: Vec::new(), observations: vec![(self.observe(&state), 0)], winners: 0 };
        while run.actions.len() < MAX_STEPS
            && let Some(action) = self.choose(&state, odds, &mut random)
        {
            let next = self.whole.step(&state, action);
            let clients = state.clients.iter().zip(&next.clients);
            run.winners += clients.filter(|(old, new)| !old.holds() && new.holds()).count();
            run.actions.push(action);
            run.observations.push((self.observe(&next), run.actions.len()));
            state = next;
        }
        run.observations.dedup_by(|(later, _), (earlier, _)| later == earlier);
        run
    }

    /// A random action. Messages and a holder's steps are always taken when drawn. Otherwise most attempts would time
    /// out, and the faults would be spent at once.
    fn choose(&self, state: &State<N, C>, odds: Odds, random: &mut fastrand::Rng) -> Option<Action> {
        let mut actions = Vec::new();
        self.whole.enabled(state, &mut actions);
        loop {
            let action = *random.choice(&actions)?;
            let draws = match action {
                Action::Execute { .. } | Action::Deliver { .. } => 1,
                Action::Read(_) | Action::Check(_) | Action::Write(_) => 1,
                Action::Joiner(..) | Action::Extend(_) => 1,
                Action::Begin { .. } => odds.begin,
                _ => odds.other,
            };
            if random.usize(..draws) == 0 {
                return Some(action);
            }
        }
    }

    /// Searches for a run of the reduced model that makes the same observations, each after no more steps.
    fn follow(&self, run: &Run, max_expanded: usize) -> Search {
        // For each observation, the states that make it, with their steps. The furthest are expanded first.
        let mut pending = vec![VecDeque::from([(self.reduced.start(), 0)])];
        let mut fewest_steps = HashMap::new();
        for _ in 0..max_expanded {
            if pending.len() == run.observations.len() {
                return Search::Followed;
            }
            let Some(index) = pending.iter().rposition(|states| !states.is_empty()) else {
                return Search::Missed(pending.len());
            };
            let (state, steps) = pending[index].pop_front().expect("the queue is not empty");
            let max_steps = run.observations[index + 1].1;
            if steps == max_steps {
                continue;
            }
            for next in self.successors(&state, &run.actions[..max_steps]) {
                let seen = self.observe(&next.whole);
                let Some(at) = (index..=index + 1).find(|at| run.observations[*at].0 == seen) else {
                    continue;
                };
                let fewest = fewest_steps.entry((at, next.fingerprint())).or_insert(usize::MAX);
                if steps + 1 < *fewest {
                    *fewest = steps + 1;
                    pending.resize(pending.len().max(at + 1), VecDeque::new());
                    pending[at].push_back((next, steps + 1));
                }
            }
        }
        Search::Cut
    }

    /// The reduced model may postpone or omit the actions of `run`, change a hint, and add only obstructions.
    fn successors(&self, state: &ReducedState<N, C>, run: &[Action]) -> Vec<ReducedState<N, C>> {
        let mut steps = Vec::new();
        self.reduced.enabled(state, &mut steps);
        steps.retain(|step| match *step {
            Step::Request { client, node, early, key_loss, .. } => {
                run.contains(&Action::Execute { client, node, early })
                    && key_loss.is_none_or(|fault| run.contains(&fault))
            }
            Step::Other(Action::Begin { client, slow, .. }) => run.iter().any(
                |it| matches!(*it, Action::Begin { client: c, slow: s, .. } if (c, s) == (client, slow)),
            ),
            Step::Other(Action::Abandon(_) | Action::Refuse { .. }) => true,
            Step::Other(Action::Release(client)) if run.contains(&Action::Extend(client)) => true,
            Step::Other(action) | Step::AfterLeftovers { action, .. } => run.contains(&action),
        });
        steps.retain(|step| match self.sabotage {
            Some(Sabotage::OmitPauses) => !matches!(step, Step::Other(Action::Pause(_))),
            Some(Sabotage::OmitPartitions) => !matches!(step, Step::Other(Action::Isolate(_))),
            Some(Sabotage::OmitFailures) => !matches!(step, Step::Other(Action::Abandon(_))),
            Some(Sabotage::MergeDespiteKeyLoss) => !matches!(step, Step::Request { key_loss: Some(_), .. }),
            Some(Sabotage::OmitHints) => !matches!(step, Step::Other(Action::Begin { hint: 1.., .. })),
            Some(Sabotage::HideLeftoversFromJoiner) => !matches!(
                step,
                Step::AfterLeftovers { node, receiver, .. } if receiver.node != state.whole.nodes[usize::from(*node)]
            ),
            _ => true,
        });
        let after = |step: Step| {
            let mut all = vec![self.damage(step, self.reduced.step(state, step))];
            // A restart can be the last refusal of several attempts. The reduced model lets each fail afterwards.
            if matches!(step, Step::AfterLeftovers { action: Action::Restart(_), .. }) {
                for client in (0u8..).take(C) {
                    let waiting =
                        all.iter().filter(|it| it.whole.clients[usize::from(client)].app == App::Waiting);
                    let failed: Vec<_> = waiting
                        .map(|it| self.reduced.step(it, Step::Other(Action::Abandon(client))))
                        .collect();
                    all.extend(failed);
                }
            }
            all
        };
        steps.into_iter().flat_map(after).collect()
    }

    /// Applies the sabotage to the state after a step.
    fn damage(&self, step: Step, mut state: ReducedState<N, C>) -> ReducedState<N, C> {
        let Some(sabotage) = self.sabotage else { return state };
        let whole = &mut state.whole;
        let leftovers = state.leftovers.iter_mut().flat_map(|leftovers| &mut leftovers.0);
        match (sabotage, step) {
            (Sabotage::ResetNodesEarly, _)
                if whole.clients.iter().all(|client| client.app != App::Waiting) =>
            {
                whole.nodes = [Node::member(self.whole.settings(), 0); N];
            }
            (Sabotage::ResetLateWriter, _) => {
                for client in whole.clients.iter_mut().filter(|client| client.session.is_none()) {
                    client.token = 0;
                }
            }
            (Sabotage::ForgetLateGrants, _) => {
                leftovers
                    .filter(|leftover| leftover.has_grant)
                    .for_each(|leftover| *leftover = Leftover::NONE);
            }
            (Sabotage::ForgetLateConfirms, _) => leftovers.for_each(|leftover| leftover.confirms.fill(0)),
            (Sabotage::MergeDespiteShortKey, Step::Request { client, node, .. })
                if matches!(whole.links[usize::from(client)][usize::from(node)].slot, Slot::Answered(..)) =>
            {
                return self.reduced.step(&state, Step::Other(Action::Deliver { client, node }));
            }
            _ => {}
        }
        state
            .whole
            .digest_with(None, |client| dead_variables::needs_only_lease(self.whole.settings(), client));
        state
    }

    /// What the two models must agree on: the issued tokens, the store, the violations and each client's progress.
    fn observe(&self, state: &State<N, C>) -> String {
        let violations = (state.breaches.token, state.breaches.lost_update);
        let mut text = format!("tokens {:b}, store {}, {violations:?}", state.issued, state.resource.mark);
        for client in &state.clients {
            let lease = client.in_validity().then_some(client.clock);
            let Client { app, clock, before, token, outdated, .. } = client;
            let _ = match app {
                App::Idle => write!(text, "; idle"),
                App::Waiting if !self.is_past_deadline(client) => {
                    write!(text, "; waits at {clock} after token {before} with {}", votes(client))
                }
                App::Holding | App::Read if lease.is_some() => {
                    write!(text, "; {app:?} {lease:?} {token} {outdated}")
                }
                App::Checked | App::Sent => write!(text, "; writes {lease:?} {token} {outdated}"),
                _ => write!(text, "; over {lease:?}"),
            };
        }
        text
    }

    /// A paused client can be past its deadline before its session knows.
    fn is_past_deadline(&self, client: &Client<N>) -> bool {
        let deadline = client.session.as_ref().and_then(|session| session.poll_timeout(&self.whole.config));
        deadline.is_none_or(|deadline| deadline <= client.now())
    }
}

/// The votes of an attempt. They are private to the session, so this takes them from its debug output.
fn votes<const N: usize>(client: &Client<N>) -> String {
    let session = format!("{:?}", client.session);
    let (_, rest) = session.split_once("latest_votes: ").expect("an attempt has votes");
    let (votes, _) = rest.split_once(']').expect("the votes are an array");
    format!("{votes}]")
}
