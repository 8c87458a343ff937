//! The names of properties in the traces that release 0.1.0 saved.

use serde::{Deserialize, Deserializer};

/// Any name that is not a former one is returned unchanged.
fn current_name(name: &str) -> &str {
    match name {
        "belief" => "mutual-exclusion",
        "damage" => "no-lost-update",
        "hollow-win" => "no-expired-grant",
        "wakes-end" => "no-wake-up-loop",
        "outlasts-ttl" => "held-past-ttl",
        "fault-other-resource" => "fault-other-slot",
        "fault-operator-crash" => "fault-joiner-crash",
        "fault-operator-loss" => "fault-joiner-loss",
        "fault-operator-repeat" => "fault-joiner-repeat",
        name => name,
    }
}

/// Deserializes a list of property names, replacing former ones.
pub(super) fn properties<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::<String>::deserialize(deserializer)?.iter().map(|name| current_name(name).to_owned()).collect())
}
