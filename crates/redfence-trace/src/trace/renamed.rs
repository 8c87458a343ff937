//! Names used by release 0.1.0, which are still accepted as input.

use serde::{Deserialize, Deserializer};

/// Maps a former name of a property, fault or scenario to its current name. Any other name is
/// returned unchanged.
pub fn current_name(name: &str) -> &str {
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

        "other-resource" => "other-slot",
        "operator-crash" => "joiner-crash",
        "operator-loss" => "joiner-loss",
        "operator-repeat" => "joiner-repeat",

        "v6-lost-tail" => "v6-old-copy-trusted",
        "m-readmit-keeps-epoch" => "m-raise-keeps-epoch",
        "m-readmit-minority" => "m-raise-minority",

        name => name,
    }
}

/// Deserializes a list of property names, replacing former ones.
pub(super) fn properties<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::<String>::deserialize(deserializer)?.iter().map(|name| current_name(name).to_owned()).collect())
}
