//! Resolves the names of scenarios and properties on the command line.

use std::process::ExitCode;

use redfence_model::registry::{self, Entry, Finding};
use redfence_model::scenario::similar;

use crate::output::USAGE;

pub(crate) fn named(name: &str) -> Result<Entry, ExitCode> {
    registry::find(name).map_err(|near| {
        unknown("scenario", name, &near, "`explore list` shows all");
        ExitCode::from(USAGE)
    })
}

fn unknown(what: &str, name: &str, near: &[&str], otherwise: &str) {
    match near {
        [] => eprintln!("explore: no {what} named `{name}`; {otherwise}"),
        near => eprintln!("explore: no {what} named `{name}`; did you mean {}?", near.join(", ")),
    }
}

/// The property that the user named, or the scenario's main one.
pub(crate) fn chosen(entry: &Entry, property: Option<&str>) -> Result<Finding, ExitCode> {
    let (name, all): (_, Vec<&str>) =
        (entry.name, entry.expect.iter().map(|expect| expect.property).collect());
    let found = property.map_or_else(|| entry.main_property(), |property| entry.property(property));
    let Some(found) = found else {
        let property = property.unwrap_or_default();
        let near = similar(property, all.iter().copied());
        unknown(&format!("property of {name}"), property, &near, &format!("it has {}", all.join(", ")));
        return Err(ExitCode::from(USAGE));
    };
    if property.is_none() && all.len() > 1 {
        eprintln!("explore: tracing {}; {name} has {}", found.property, all.join(", "));
    }
    Ok(found)
}
