//! The settings from which a question starts.

use crate::world::{Settings, Time};

/// The name of the settings from which a question starts by default: redfence as it ships, without a fault.
pub const CUSTOM: &str = "custom";

pub(super) const CUSTOM_SETTINGS: Settings =
    Settings { time: Time::Timed { ttl: 3, margin: 1, fast: 0, slow: 0 }, abandon: false, ..Settings::BASIC };

/// Precedes each change in a name.
pub(super) const SEPARATOR: char = '~';

/// Whether this is the name of a question, and not that of a recorded scenario.
pub fn is_question(name: &str) -> bool {
    name == CUSTOM || name.contains(SEPARATOR)
}

/// The name of the scenario that a question changes.
pub fn base_name(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(base, _)| base)
}
