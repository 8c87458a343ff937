//! What each step does to the state.

use std::time::Duration;

use redfence_proto::memory::fallback::{self, MAX_LOCK_WAIT, MAX_PRIORITY_WAIT};
use redfence_proto::memory::priority::{self, Obstacle};

use super::state::{Call, Found, Phase, State};
use super::workloads::{Client, KEYS, Kind, Workload};

const TICK: Duration = MAX_PRIORITY_WAIT;
pub(super) const MAX_RUNS: u8 = 5;

/// The bounds of a search.
#[derive(Clone, Debug)]
pub(crate) struct FallbackModel {
    pub(super) workload: Workload,
    pub(super) clients: Vec<Client>,
    mutant: Option<Mutant>,
}

/// Wrong rules that the search must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutant {
    /// No update falls back.
    Never,
    /// The locks are asked for at once, although another update has priority.
    IgnoresPriority,
    /// Each fallback of a call waits for priorities anew.
    ForgetsPriority,
    /// A reservation under another lock is not waited for.
    IgnoresReservation,
    /// The write has no lease of the fallback.
    NoLease,
    /// The locks are asked for in the caller's order.
    Unsorted,
    /// A lock that the caller holds is asked for too.
    AsksForOwnLock,
    /// The wait for the locks has no limit.
    WaitsForEver,
    /// After a miss, the update keeps the locks that it has obtained.
    KeepsSome,
    /// The locks have no limit.
    NoLimit,
}

pub(super) fn ticks(duration: Duration) -> u8 {
    (duration.as_secs() / TICK.as_secs()) as u8
}

impl FallbackModel {
    pub(super) fn new(workload: Workload, mutant: Option<Mutant>) -> Self {
        Self { workload, clients: workload.clients(), mutant }
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// The whole ticks for which the client may hold the locks of its fallback.
    pub(super) fn limit(&self, who: usize) -> u8 {
        ticks(priority::limit(TICK * self.clients[who].run.into()))
    }

    /// The keys whose locks the client asks for, in that order.
    pub(super) fn locks(&self, who: usize) -> Vec<usize> {
        let Client { keys, holds, .. } = self.clients[who];
        if self.is(Mutant::Unsorted) {
            return keys.to_vec();
        }
        fallback::locks(keys.to_vec(), |key| holds == Some(*key) && !self.is(Mutant::AsksForOwnLock))
    }

    pub(super) fn has_lease(&self, state: &State, who: usize) -> bool {
        let of_caller =
            matches!(self.clients[who].kind, Kind::Locked | Kind::Leased | Kind::LeasedWithoutFallback);
        let of_fallback = state.calls[who].locked_for.is_some() && !self.is(Mutant::NoLease);
        fallback::sent_lease(of_caller.then_some(()), of_fallback.then_some(())).is_some()
    }

    /// What refuses the client's request for its priorities, or delays its write without a lease.
    pub(super) fn obstacle(&self, state: &State, who: usize) -> Option<Obstacle> {
        let keys = || self.clients[who].keys.iter().map(|key| &state.keys[*key]);
        let is_other = |holder: Option<usize>| holder.is_some_and(|holder| holder != who);
        if keys().any(|key| is_other(key.priority)) {
            return Some(Obstacle::Update);
        }
        keys().any(|key| is_other(key.reservation)).then_some(Obstacle::Reservation)
    }

    pub(super) fn begin_call(&self, state: &mut State, who: usize) {
        let client = self.clients[who];
        match client.kind {
            Kind::Locked => {
                state.calls[who].phase = Phase::Locking { position: 0, left: None, yields: true };
                self.lock(state, who);
            }
            // It has met its first conflict already.
            Kind::Plain if client.keys.len() == 1 => {
                state.calls[who].runs = 1;
                state.calls[who].phase = Phase::Waiting { is_refused: false, has_waited: false };
            }
            Kind::Plain | Kind::Leased | Kind::LeasedWithoutFallback => self.begin_run(state, who),
            Kind::Unconditional => self.overtake_others(state, who),
        }
    }

    fn begin_run(&self, state: &mut State, who: usize) {
        if self.has_lease(state, who) {
            for key in self.clients[who].keys {
                state.keys[*key].reservation = Some(who);
            }
        }
        let call = &mut state.calls[who];
        call.phase = Phase::Running { left: self.clients[who].run };
        call.is_overtaken = false;
        if self.workload.bound().is_some() && self.clients[who].kind != Kind::Locked {
            call.runs = (call.runs + 1).min(MAX_RUNS + 1);
        }
    }

    /// The model has no versions. Instead, a write removes its keys from those that others wait for.
    fn awaits_reservation(&self, state: &mut State, who: usize) -> bool {
        let is_reserved = state.keys.each_ref().map(|key| key.reservation.is_some());
        let is_unlocked = state.keys.each_ref().map(|key| key.queue.is_empty());
        let awaited = state.calls[who].awaited.get_or_insert(is_unlocked);
        for (awaited, is_reserved) in awaited.iter_mut().zip(is_reserved) {
            *awaited &= fallback::awaits_reservation(0, is_reserved.then_some(0));
        }
        awaited.contains(&true) && !self.is(Mutant::IgnoresReservation)
    }

    /// Returns whether the update has starved, and now asks for its locks.
    fn falls_back(&self, state: &mut State, who: usize, refusal: Option<Obstacle>) -> bool {
        if !self.clients[who].may_fall_back() || self.is(Mutant::Never) {
            return false;
        }
        if refusal.is_some() && self.awaits_reservation(state, who) {
            return false;
        }
        let call = &mut state.calls[who];
        let Some(fallback) = call.starvation.fallback(refusal, Duration::MAX) else { return false };
        let left = (!self.is(Mutant::WaitsForEver)).then(|| ticks(fallback.wait));
        let yields = fallback.yields && !self.is(Mutant::IgnoresPriority);
        call.phase = Phase::Locking { position: 0, left, yields };
        if self.is(Mutant::ForgetsPriority) {
            call.found = [None; KEYS];
        }
        true
    }

    pub(super) fn poll(&self, state: &mut State, who: usize, has_waited: bool) {
        let refusal = self.obstacle(state, who);
        if refusal.is_none() {
            for key in self.clients[who].keys {
                state.keys[*key].priority = Some(who);
            }
        }
        let is_wait_over = refusal.is_none() || has_waited;
        if is_wait_over && self.falls_back(state, who, refusal) {
            return;
        }
        match refusal {
            Some(_) => state.calls[who].phase = Phase::Waiting { is_refused: true, has_waited: false },
            None => self.begin_run(state, who),
        }
    }

    /// Takes the next step towards the client's locks. It changes nothing if the client must wait.
    pub(super) fn lock(&self, state: &mut State, who: usize) {
        let Phase::Locking { position, left, yields } = state.calls[who].phase else { return };
        let Some(&index) = self.locks(who).get(position) else {
            state.calls[who].locked_for = self.clients[who].may_fall_back().then_some(0);
            return self.begin_run(state, who);
        };
        let key = &mut state.keys[index];
        if !key.queue.contains(&who) {
            let current = key.priority.map(Found::Of);
            if yields && let Some(current) = current {
                let found = state.calls[who].found[index].get_or_insert(current);
                if priority::delays_lock(found, Some(&current), Duration::MAX) {
                    return;
                }
            }
            key.queue.push(who);
        }
        let is_held_by_caller = self.clients.iter().any(|client| client.holds == Some(index));
        if key.queue[0] == who && !is_held_by_caller {
            state.calls[who].phase = Phase::Locking { position: position + 1, left, yields };
        }
    }

    pub(super) fn miss(&self, state: &mut State, who: usize) {
        state.has_missed_lock = self.workload.obtains_locks();
        if !self.is(Mutant::KeepsSome) {
            state.unlock(who);
        }
        self.begin_attempt(state, who);
    }

    fn begin_attempt(&self, state: &mut State, who: usize) {
        if self.clients[who].kind == Kind::Plain {
            state.calls[who].phase = Phase::Waiting { is_refused: false, has_waited: false };
        } else if !self.falls_back(state, who, None) {
            self.begin_run(state, who);
        }
    }

    pub(super) fn write(&self, state: &mut State, who: usize) {
        let client = self.clients[who];
        if state.calls[who].is_overtaken {
            state.calls[who].is_overtaken = false;
            if client.may_fall_back() {
                self.release_fallback(state, who);
                state.calls[who].starvation.note_refused_run();
            }
            return self.begin_attempt(state, who);
        }
        if self.has_lease(state, who) {
            for key in client.keys {
                state.keys[*key].reservation = None;
            }
        }
        self.overtake_others(state, who);
        state.unlock(who);
        state.end_priorities(who);
        state.calls[who] = Call::new(if client.kind == Kind::Leased { Phase::Ended } else { Phase::Idle });
        if who == 0 {
            state.age = 0;
        }
    }

    fn overtake_others(&self, state: &mut State, who: usize) {
        for (client, call) in self.clients.iter().zip(&mut state.calls) {
            let shares_key = client.keys.iter().any(|key| self.clients[who].keys.contains(key));
            for key in self.clients[who].keys {
                if let Some(awaited) = &mut call.awaited {
                    awaited[*key] = false;
                }
            }
            call.is_overtaken |= shares_key && matches!(call.phase, Phase::Running { .. });
        }
    }

    fn release_fallback(&self, state: &mut State, who: usize) {
        state.unlock(who);
        if self.clients[who].kind == Kind::Plain {
            state.end_reservations(who);
        }
    }

    pub(super) fn tick(&self, state: &mut State) {
        for who in 0..self.clients.len() {
            let limit = self.limit(who);
            if state.calls[who].locked_for == Some(limit) && !self.is(Mutant::NoLimit) {
                self.release_fallback(state, who);
            }
            let call = &mut state.calls[who];
            call.locked_for = call.locked_for.map(|held| (held + 1).min(limit + 1));
            match &mut call.phase {
                Phase::Running { left } | Phase::Locking { left: Some(left), .. } => {
                    *left = left.saturating_sub(1);
                }
                Phase::Waiting { .. } => call.phase = Phase::Waiting { is_refused: false, has_waited: true },
                _ => {}
            }
            // The priority of a quick update ends within the tick. Those of the others are renewed.
            if limit == 0 {
                state.end_priorities(who);
            }
        }
        if matches!(state.calls[0].phase, Phase::Locking { .. }) {
            state.lock_wait = (state.lock_wait + 1).min(ticks(MAX_LOCK_WAIT) + 1);
        }
        let is_calling = !matches!(state.calls[0].phase, Phase::Idle | Phase::Hung | Phase::Ended);
        if is_calling && let Some(bound) = self.workload.bound() {
            state.age = (state.age + 1).min(bound + 1);
        }
    }
}
