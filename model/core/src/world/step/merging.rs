//! Removes from a state what can no longer have an effect, so that equivalent states merge.

use redfence_proto::redlock::Session;

use super::{Stepper, signer};
use crate::world::link::{Ask, Packet, Slot, to_u8};
use crate::world::owner::Signer;
use crate::world::settings::{Hint, Owners, Reduction};
use crate::world::state::{App, Client};

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    /// Discards finished sessions and replies that are no longer awaited, so that equivalent states merge.
    pub(super) fn normalize(&mut self, id: u8) {
        let index = usize::from(id);
        let client = &mut self.state.clients[index];
        let last = client.attempt == self.settings.attempts;
        let reduced = self.settings.reduction >= Reduction::PartialOrder;
        let done = match reduced {
            true => client.app == App::Holding || client.is_idle(),
            false => client.is_idle() && last,
        };
        if self.settings.is_agent(index) {
            // An agent's session continues after its outcome, to restore keys or complete a release.
            client.session.take_if(|session| session.is_done());
            if client.session.is_none() {
                (client.clock, client.too_late) = (0, false);
            }
        } else if done && self.settings.reduction >= Reduction::Leave {
            let seen = client.session.as_ref().map_or(0, |session| to_u8(session.max_counter()));
            let max_counter =
                if last || self.settings.hint != Hint::Best { 0 } else { client.max_counter.max(seen) };
            let Client { attempt, app, token, is_isolated, .. } = *client;
            *client = Client { attempt, app, token, max_counter, is_isolated, ..Client::default() };
        }
        for at in 0..N {
            while let Slot::Answered(packet, _) = self.state.links[index][at].slot
                && !self.listens(index, packet.attempt)
            {
                self.state.links[index][at].advance();
            }
        }
        let client = &mut self.state.clients[index];
        if client.session.as_ref().is_some_and(Session::is_done) {
            client.clock = 0;
        }
        if reduced {
            (0u8..).take(C).for_each(|id| self.prune_confirms_and_keys(id));
        }
    }

    /// Drops confirms whose key is gone, and keys that no confirm can reach. Neither can have an effect.
    pub(super) fn prune_confirms_and_keys(&mut self, id: u8) {
        let index = usize::from(id);
        for at in 0..N {
            let target = self.state.meant(index, at);
            let key = self.state.nodes[target].signer;
            let Client { attempt, session, .. } = &self.state.clients[index];
            let (attempt, waits) = (*attempt, session.is_some());
            // Keep the confirms to a node that has received a copy of any key in a rejoin, or still can.
            let is_copy = key == Signer::ANYBODY
                || self.state.nodes[target].epoch == 0 && !self.state.joiners.is_empty();
            let link = &mut self.state.links[index][at];
            let has_no_effect = |packet: Packet| {
                packet.ask == Ask::Confirm
                    && !is_copy
                    && !(waits && packet.attempt == attempt)
                    && key != signer(self.settings, id, packet.attempt)
            };
            while let Slot::Asked(packet) = link.slot
                && has_no_effect(packet)
            {
                link.advance();
            }
            if key.client().map(usize::from) != Some(index) {
                continue;
            }
            let uses_key =
                |packet: Packet| packet.ask != Ask::Grant && key == signer(self.settings, id, packet.attempt);
            let in_flight = matches!(&link.slot, Slot::Asked(packet) if uses_key(*packet));
            let is_needed = in_flight || link.waiting().chain(link.late()).any(uses_key);
            if !(is_needed || waits && key == signer(self.settings, id, attempt)) {
                self.state.nodes[target].with(self.settings.time, |node| node.expire());
            }
        }
    }

    pub(super) fn listens(&self, index: usize, attempt: u8) -> bool {
        let client = &self.state.clients[index];
        // Drop the replies to a holder that makes no further attempt and never extends, since it cannot act
        // on them. A holder with a node timeout still needs them, because it restores missing keys after that
        // timeout.
        let ignores_replies = client.attempt == self.settings.attempts
            && self.settings.faults.extend == 0
            && self.settings.automatic.is_none()
            && self.settings.node_timeout == 0
            && self.settings.reduction >= Reduction::Leave
            && client.session.as_ref().is_some_and(|session| session.held().is_some());
        match self.settings.owners {
            _ if ignores_replies => false,
            Owners::PerAttempt => client.listens(attempt),
            Owners::PerClient => client.listens(client.attempt),
        }
    }
}
