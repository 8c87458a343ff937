//! Removes from a state what can no longer have an effect, so that equivalent states merge.
//!
//! A search tells states apart by every field. A value that is never read again would multiply them without adding a run.

use super::{Stepper, signer};
use crate::world::link::{Ask, Packet, Slot};
use crate::world::owner::Signer;
use crate::world::settings::{Hint, Owners, Reduction};
use crate::world::state::{App, Client, ids};

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    /// Ends every step that has changed a client or its connections.
    pub(super) fn normalize(&mut self, id: u8) {
        if self.settings.is_agent(id.into()) {
            self.drop_ended_round(id);
        } else if self.is_session_expendable(id) {
            self.drop_session(id);
        }
        self.drop_unwanted_replies(id);
        // A session that is done reads no clock.
        let client = self.state.client_mut(id);
        if client.has_ended_session() {
            client.clock = 0;
        }
        self.prune_confirms_and_keys();
    }

    /// An agent's session continues after its outcome, to restore keys or complete a release.
    fn drop_ended_round(&mut self, id: u8) {
        let agent = self.state.client_mut(id);
        if !agent.has_active_session() {
            agent.session = None;
            agent.clock = 0;
            agent.too_late = false;
        }
    }

    /// Whether the [`Reduction`] omits all that the client's session would still do.
    fn is_session_expendable(&self, id: u8) -> bool {
        let client = self.state.client(id);
        match self.settings.reduction {
            Reduction::None => false,
            Reduction::Leave | Reduction::LoseReleases => {
                client.is_idle() && client.attempt == self.settings.attempts
            }
            // Only the token matters, and it is known.
            Reduction::PartialOrder => client.app == App::Holding || client.is_idle(),
        }
    }

    fn drop_session(&mut self, id: u8) {
        let client = self.state.client_mut(id);
        // Only the hint of a later attempt reads the counters that this one has seen.
        let needs_hint = client.attempt != self.settings.attempts && self.settings.hint == Hint::Best;
        let max_counter = if needs_hint { client.largest_counter_seen() } else { 0 };
        let Client { attempt, app, token, is_isolated, .. } = *client;
        *client = Client { attempt, app, token, max_counter, is_isolated, ..Client::default() };
    }

    /// Delivering such a reply would only free its connection for the next request.
    fn drop_unwanted_replies(&mut self, id: u8) {
        for node in ids(N) {
            while let Slot::Answered(packet, _) = self.state.link(id, node).slot
                && !self.listens(id, packet.attempt)
            {
                self.state.link_mut(id, node).advance();
            }
        }
    }

    /// Under partial-order reduction, drops confirms whose key is gone, and keys that no confirm can reach. Neither can change a token.
    pub(super) fn prune_confirms_and_keys(&mut self) {
        if !self.settings.has_partial_order() {
            return;
        }
        for client in ids(C) {
            for listed in ids(N) {
                self.drop_useless_confirms(client, listed);
                self.drop_useless_key(client, listed);
            }
        }
    }

    fn drop_useless_confirms(&mut self, id: u8, listed: u8) {
        let node = self.state.nodes[self.state.meant(id.into(), listed.into())];
        // A rejoin can bring any key back, so keep the confirms to a node that has received a copy, or still can.
        let can_be_admitted = node.epoch == 0 && !self.state.joiners.is_empty();
        if node.signer == Signer::ANYBODY || can_be_admitted {
            return;
        }
        let client = self.state.client(id);
        let current_attempt = client.session.is_some().then_some(client.attempt);
        let settings = self.settings;
        let is_useless = |packet: Packet| {
            let is_awaited = current_attempt == Some(packet.attempt);
            let finds_key = node.signer == signer(settings, id, packet.attempt);
            packet.ask == Ask::Confirm && !is_awaited && !finds_key
        };
        let link = self.state.link_mut(id, listed);
        while let Slot::Asked(packet) = link.slot
            && is_useless(packet)
        {
            link.advance();
        }
    }

    /// Such a key could only refuse a grant, which this reduction omits.
    fn drop_useless_key(&mut self, id: u8, listed: u8) {
        let at = self.state.meant(id.into(), listed.into());
        let key = self.state.nodes[at].signer;
        if !key.is_of(id.into()) {
            return;
        }
        let client = self.state.client(id);
        let is_current = client.session.is_some() && key == signer(self.settings, id, client.attempt);
        let link = self.state.link(id, listed);
        let uses_key =
            |packet: Packet| packet.ask != Ask::Grant && key == signer(self.settings, id, packet.attempt);
        let is_used = link.request().into_iter().chain(link.waiting()).chain(link.late()).any(uses_key);
        if !is_current && !is_used {
            self.state.nodes[at].with(self.settings.time, |node| node.expire());
        }
    }

    /// Whether a reply to this attempt is passed to the client's session.
    pub(super) fn listens(&self, id: u8, attempt: u8) -> bool {
        let client = self.state.client(id);
        if self.is_passive_holder(client) {
            return false;
        }
        match self.settings.owners {
            Owners::PerAttempt => client.listens(attempt),
            // Without a fresh owner value, a client cannot tell the reply to an earlier attempt from its own.
            Owners::PerClient => client.listens(client.attempt),
        }
    }

    /// A holder that makes no further attempt and never extends cannot act on a reply. One with a node timeout can,
    /// because it restores missing keys after that timeout.
    fn is_passive_holder(&self, client: &Client<N>) -> bool {
        let settings = self.settings;
        let can_extend = settings.faults.extend > 0 || settings.automatic.is_some();
        settings.reduction >= Reduction::Leave
            && client.attempt == settings.attempts
            && !can_extend
            && settings.node_timeout == 0
            && client.holds()
    }
}
