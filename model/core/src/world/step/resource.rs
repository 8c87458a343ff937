//! The reads and writes of the guarded resource.
//!
//! The value itself is not modelled. A write marks everybody who has read and not yet written as *outdated*, and an update is
//! lost exactly when the resource accepts the write of such a client.

use redfence_proto::redlock::invariants;

use super::Stepper;
use crate::world::settings::{Guard, Workload};
use crate::world::state::App;

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    fn guard(&self) -> Guard {
        match self.settings.workload {
            Workload::Update(guard) => guard,
            Workload::Nothing => Guard::Open,
        }
    }

    pub(super) fn read(&mut self, id: u8) {
        let guard = self.guard();
        let resource = &mut self.state.resource;
        let client = &mut self.state.clients[usize::from(id)];
        client.app = App::Read;
        match guard {
            Guard::Open | Guard::Writes => {}
            Guard::Claim => {
                resource.mark = claim_of(id);
                resource.claimed = resource.claimed.max(client.token);
            }
            Guard::ReadsAndWrites if client.token < resource.mark => client.app = App::Fenced,
            // From now on the resource refuses every earlier holder, whose write this reader would not have seen.
            Guard::ReadsAndWrites => resource.mark = client.token,
        }
    }

    pub(super) fn write(&mut self, id: u8) {
        let token = self.state.client(id).token;
        let is_accepted = match self.guard() {
            Guard::Open => true,
            Guard::Writes | Guard::ReadsAndWrites => token >= self.state.resource.mark,
            Guard::Claim => self.state.resource.mark == claim_of(id),
        };
        if is_accepted {
            self.apply_write(id);
        }
        let client = self.state.client_mut(id);
        client.outdated = false;
        client.app = if !is_accepted {
            App::Fenced
        } else if client.holds() {
            App::Wrote
        } else {
            // The lease was lost while the write was under way, so nothing is left to release.
            App::Over
        };
    }

    fn apply_write(&mut self, id: u8) {
        let guard = self.guard();
        let state = &mut *self.state;
        let writer = &state.clients[usize::from(id)];
        match guard {
            Guard::Open => {}
            Guard::Writes | Guard::ReadsAndWrites => state.resource.mark = writer.token,
            // A claim loses no update, but it does not keep the holders in the order of their tokens.
            Guard::Claim => state.breaches.order |= writer.token < state.resource.claimed,
        }
        // The invariant compares the writes at the time of the read with those now. Only their difference is kept.
        let writes_since_read = u64::from(writer.outdated);
        state.breaches.lost_update |= invariants::no_lost_update(0, writes_since_read).is_err();
        for (other, client) in (0u8..).zip(&mut state.clients) {
            client.outdated |= other != id && matches!(client.app, App::Read | App::Checked | App::Sent);
        }
    }
}

/// The random value with which a client claims the resource. 0 means that nobody has.
fn claim_of(client: u8) -> u8 {
    client + 1
}
