//! Stutter reduction: a pause or a partition begins only between a client's last check of its lease and its write.
//!
//! Both faults postpone a client's steps and messages, and change no lease, token or stored value. Every request, reply
//! and read can be arbitrarily late without them, so a run that has such a fault elsewhere is stutter-equivalent to one
//! without it. Only the write takes no time, and there the faults remain.
//!
//! This assumes that a client which resumes reads its clock before it does anything else.

use crate::world::action::Action;
use crate::world::settings::Settings;
use crate::world::state::{App, State};

/// Whether the reduction omits this enabled action.
pub(in crate::world) fn is_omitted<const N: usize, const C: usize>(
    settings: &Settings,
    state: &State<N, C>,
    action: Action,
) -> bool {
    let before_write = if settings.checks_before_write() { App::Checked } else { App::Read };
    match action {
        Action::Pause(client) | Action::Isolate(client) => {
            state.clients[usize::from(client)].app != before_write
        }
        // This ends a partition that has delayed no write.
        Action::Heal(_) => true,
        _ => false,
    }
}
