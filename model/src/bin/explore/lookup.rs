//! Resolves the names of scenarios and properties on the command line.

use std::process::ExitCode;

use redfence_model::checker::registry::{self, Entry, Finding};
use redfence_model::world::question::{self, Error};
use redfence_model::world::scenario::similar;

use crate::output::USAGE_ERROR;

/// A scenario of any model, or a question.
pub(crate) fn find_scenario(name: &str) -> Result<Entry, ExitCode> {
    let found = if question::is_question(name) {
        question::find(name).map(Entry::from)
    } else {
        registry::find(name).map_err(Error::Unknown)
    };
    found.map_err(|error| {
        let base = question::base_name(name);
        match error {
            Error::Unknown(_) if registry::find(base).is_ok() => {
                eprintln!("explore: {base} belongs to a smaller model, whose settings cannot be changed");
            }
            Error::Unknown(similar) => report_unknown("scenario", base, &similar, "`explore list` shows all"),
            Error::Refused(reason) => eprintln!("explore: {reason}"),
        }
        ExitCode::from(USAGE_ERROR)
    })
}

fn report_unknown(what: &str, name: &str, suggestions: &[&str], fallback_hint: &str) {
    match suggestions {
        [] => eprintln!("explore: no {what} named `{name}`; {fallback_hint}"),
        suggestions => {
            eprintln!("explore: no {what} named `{name}`; did you mean {}?", suggestions.join(", "))
        }
    }
}

/// The property that the user named, or the scenario's main one.
pub(crate) fn select_property(entry: &Entry, property: Option<&str>) -> Result<Finding, ExitCode> {
    let name = entry.name;
    let all: Vec<&str> = entry.expect.iter().map(|expect| expect.property).collect();
    let found = property.map_or_else(|| entry.main_property(), |property| entry.property(property));
    let Some(found) = found else {
        let property = property.unwrap_or_default();
        let suggestions = similar(property, all.iter().copied());
        report_unknown(
            &format!("property of {name}"),
            property,
            &suggestions,
            &format!("it has {}", all.join(", ")),
        );
        return Err(ExitCode::from(USAGE_ERROR));
    };
    if property.is_none() && all.len() > 1 {
        eprintln!("explore: tracing {}; {name} has {}", found.property, all.join(", "));
    }
    Ok(found)
}
