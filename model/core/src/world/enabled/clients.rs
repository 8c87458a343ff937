//! The steps that a client takes by its own decision.
//!
//! A client begins an attempt, reads and writes the resource if it wins, and releases. Its session decides everything in
//! between, as a part of the step that delivers a reply or passes time.

use std::ops::RangeInclusive;

use super::Enabler;
use crate::world::action::Action;
use crate::world::owner::Signer;
use crate::world::settings::{Hint, Time, Workload};
use crate::world::state::{App, Client};
use crate::world::stateless::{LEASE, Stage, Stateless};

/// The limit on one agent's rounds, since a packet has three bits for the attempt number.
const MAX_ROUNDS: u8 = 7;

impl<const N: usize, const C: usize> Enabler<'_, N, C> {
    pub(super) fn add_own_steps(&mut self, id: u8) {
        let client = self.state.client(id);
        if !client.is_running() {
            return;
        }
        if self.settings.is_agent(id.into()) {
            self.add_agent_rounds(id);
            return;
        }
        // Under partial-order reduction, beginning the next attempt also stands for failing or releasing.
        let is_free = client.is_idle() || self.settings.has_partial_order();
        if is_free && client.attempt < self.settings.attempts {
            self.add_attempts(id);
        } else {
            self.add_workload(id);
        }
        if self.may_extend(client) {
            self.add(Action::Extend(id));
        }
        // Agents know the owner value of one lease only.
        if self.settings.portable && Signer::new(id, client.attempt) == LEASE && client.in_validity() {
            self.add(Action::HandOver(id));
        }
    }

    /// One attempt for each hint, and for each error that the client's clock can have during it.
    fn add_attempts(&mut self, id: u8) {
        if self.awaits_fault(id) {
            return;
        }
        for hint in self.hints(self.state.client(id)) {
            for slow in 0..=self.settings.max_slowness() {
                self.add(Action::Begin { client: id, hint, slow });
            }
        }
    }

    /// Whether the client's first attempt must wait for [a fault](crate::world::Settings::last_client_awaits).
    fn awaits_fault(&self, id: u8) -> bool {
        let Some(fault) = self.settings.last_client_awaits else { return false };
        let is_last = usize::from(id) + 1 == C;
        is_last && self.state.client(id).app == App::Idle && !self.state.has_happened(self.settings, fault)
    }

    fn hints(&self, client: &Client<N>) -> RangeInclusive<u8> {
        match self.settings.hint {
            Hint::None => 0..=0,
            Hint::Any(max) => 0..=max,
            Hint::Best => {
                let seen = client.largest_counter_seen();
                let hint = if seen == 0 { 0 } else { seen + 1 };
                hint..=hint
            }
        }
    }

    /// The application's next step. It is well behaved: it reads and writes only while its lease is valid by its own clock.
    fn add_workload(&mut self, id: u8) {
        let client = self.state.client(id);
        let has_resource = self.settings.workload != Workload::Nothing;
        let is_valid = self.believes_lease_valid(client);
        let may_release = self.settings.release && client.holds();
        let write = if client.is_isolated { Action::WriteIsolated(id) } else { Action::Write(id) };
        match client.app {
            App::Waiting if self.settings.abandon => self.add(Action::Abandon(id)),
            App::Holding if !has_resource && may_release => self.add(Action::Release(id)),
            App::Holding if has_resource && is_valid && !client.is_isolated => self.add(Action::Read(id)),
            App::Read if is_valid => {
                self.add(if self.settings.checks_before_write() { Action::Check(id) } else { write });
                self.add(Action::Delay(id));
            }
            // The lease may have ended during a pause since the check. Only the resource can refuse this write.
            App::Checked => self.add(write),
            App::Wrote | App::Fenced if may_release => self.add(Action::Release(id)),
            _ => {}
        }
    }

    /// Without time, a holder never sees its lease end, although its keys can expire at any moment.
    fn believes_lease_valid(&self, client: &Client<N>) -> bool {
        !self.settings.is_timed() || client.in_validity()
    }

    /// A holder runs one extension at a time.
    fn may_extend(&self, client: &Client<N>) -> bool {
        let Some(session) = &client.session else { return false };
        session.held().is_some() && session.extending().is_none() && self.believes_lease_valid(client)
    }

    /// An agent learns the owner value when the lease is granted. It may then begin any round, also after the lease has ended.
    fn add_agent_rounds(&mut self, id: u8) {
        let agent = self.state.client(id);
        let Time::Timed { ttl, .. } = self.settings.time else { return };
        if self.state.lease.stage == Stage::Unknown || !agent.is_idle() || agent.attempt == MAX_ROUNDS {
            return;
        }
        for round in [Stateless::Renew(ttl), Stateless::Check, Stateless::Release, Stateless::Break] {
            self.add_agent_round(id, round);
        }
        let other_ttl = self.settings.extended_ttl;
        if other_ttl != 0 && other_ttl != ttl {
            self.add_agent_round(id, Stateless::Renew(other_ttl));
        }
    }

    fn add_agent_round(&mut self, client: u8, round: Stateless) {
        for slow in 0..=self.settings.max_slowness() {
            self.add(Action::Stateless { client, round, slow });
        }
    }
}
