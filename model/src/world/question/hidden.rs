//! Describes the settings of a recorded scenario that a question cannot change, and so inherits.

use redfence_proto::redlock::Mode;

use super::base::CUSTOM_SETTINGS;
use super::setting::Setting;
use super::validation::data_losses;
use crate::world::scenario::{assumptions, bounds};
use crate::world::{Fault, Hint, Rejoin, Settings, UNLIMITED};

/// The name and description of each difference from `custom` that no [`Setting`] shows.
pub fn hidden_settings(settings: &Settings) -> Vec<(&'static str, String)> {
    let usual_hint = if settings.mode == Mode::Classic { Hint::None } else { Hint::Best };
    let is_hidden = |name: &str| match name {
        "protocol" | "faults" => false,
        "time" => Setting::Ttl.get(settings).is_none(),
        "resource" => Setting::Fence.get(settings).is_none(),
        "hint" => settings.hint != usual_hint,
        _ => true,
    };
    let mut hidden = assumptions(settings);
    hidden.retain(|(name, _)| is_hidden(name));
    for (fault, count) in Fault::ALL.iter().zip(settings.faults.counts()) {
        if count == UNLIMITED {
            hidden.push((fault.name(), "may happen any number of times".into()));
        }
    }
    hidden.extend(unstated_assumptions(settings));
    if settings.reduction != CUSTOM_SETTINGS.reduction {
        let omitted = bounds(settings).into_iter().filter(|(name, _)| *name == "left_out");
        hidden.extend(omitted.map(|(_, steps)| ("omitted", steps)));
    }
    hidden
}

/// The differences that [`assumptions`] does not list.
fn unstated_assumptions(settings: &Settings) -> impl Iterator<Item = (&'static str, String)> {
    let restarts = data_losses(settings).saturating_add(settings.faults.restart);
    let needs_rejoin =
        settings.mode == Mode::Fenced && settings.rejoin == Rejoin::AsItIs && !settings.trusted;
    let lacks_rejoin = needs_rejoin && restarts > 0 && settings.joiners.is_empty();
    let rounds = settings.release_rounds;
    let all = [
        ("rejoin", lacks_rejoin, "a restarted node never rejoins".into()),
        ("attempts", settings.abandon, "a client may abandon an attempt at any moment".into()),
        ("release", !settings.release, "a holder never releases the lock".into()),
        ("release", rounds != CUSTOM_SETTINGS.release_rounds, format!("sent to a node up to {rounds} times")),
        ("extended", settings.raises_ttl, "automatic extensions keep the TTL of a manual one".into()),
    ];
    all.into_iter().filter(|(_, applies, _)| *applies).map(|(name, _, value)| (name, value))
}
