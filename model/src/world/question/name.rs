//! Converts between a question's name and its scenario.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Mutex, PoisonError};

use super::answer::properties;
use super::base::{CUSTOM, CUSTOM_SETTINGS, SEPARATOR, base_name, is_question};
use super::setting::Setting;
use super::validation::{add_joiners, validate};
use super::wording::in_words;
use crate::world::Settings;
use crate::world::scenario::{self, Expect, Scenario, Size, Verdict};

/// The limit on distinct questions. Each leaks its name, its sentence and its joiners, which a scenario borrows for `'static`.
const MAX_QUESTIONS: usize = 1_000;
static QUESTIONS: Mutex<BTreeMap<&'static str, Scenario>> = Mutex::new(BTreeMap::new());

/// Why a name has no scenario.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Error {
    /// The name begins with no known scenario. These names are like it.
    Unknown(Vec<&'static str>),
    /// The model cannot answer this question, for this reason.
    Refused(String),
}

/// Appends changes to a name.
pub fn with_changes<'a>(name: &str, changes: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut name = name.to_owned();
    for (setting, value) in changes {
        // A value must not begin another change.
        let _ = write!(name, "{SEPARATOR}{setting}={}", value.replace(SEPARATOR, "%7E"));
    }
    name
}

fn changes(name: &str) -> impl Iterator<Item = (&str, &str)> {
    name.split(SEPARATOR).skip(1).map(|change| change.split_once('=').unwrap_or((change, "")))
}

/// The name with its numbers in their plain form, which a command and an address can have unquoted.
fn normalized(name: &str) -> String {
    let mut normalized = base_name(name).to_owned();
    for (setting, value) in changes(name) {
        let plain = |number: &str| Some(number.trim().parse::<u8>().ok()?.to_string());
        let numbers: Option<Vec<String>> = value.split(',').map(plain).collect();
        let value = numbers.map_or(value.to_owned(), |numbers| numbers.join(","));
        let _ = write!(normalized, "{SEPARATOR}{setting}={value}");
    }
    normalized
}

/// The command that asks this question.
pub fn command(name: &str) -> String {
    let mut command = "explore check".to_owned();
    if base_name(name) != CUSTOM || name == CUSTOM {
        let _ = write!(command, " {}", base_name(name));
    }
    for (setting, value) in changes(name).filter_map(|(name, value)| Some((Setting::named(name)?, value))) {
        let _ = match setting {
            Setting::Fault(_) if value == "1" => write!(command, " --fault {}", setting.label()),
            Setting::Fault(_) => write!(command, " --fault {}={value}", setting.label()),
            _ => write!(command, " --{} {value}", setting.label()),
        };
    }
    command
}

/// The scenario of the main model with this name, which may be a question's.
pub fn find(name: &str) -> Result<Scenario, Error> {
    if !is_question(name) {
        return scenario::find(name).map_err(Error::Unknown);
    }
    let name = normalized(name);
    let name = name.as_str();
    let mut questions = QUESTIONS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = questions.get(name) {
        return Ok(known.clone());
    }
    if questions.len() >= MAX_QUESTIONS {
        let reason =
            format!("the limit of {MAX_QUESTIONS} questions is reached; restart the explorer for more");
        return Err(Error::Refused(reason));
    }
    let (base, recorded) = match base_name(name) {
        CUSTOM => (CUSTOM_SETTINGS, Vec::new()),
        base => scenario::find(base).map(|base| (base.settings, base.expect)).map_err(Error::Unknown)?,
    };
    let settings = changed(&base, name).map_err(Error::Refused)?;
    let unknown = |property| Expect { property, verdict: Verdict::Unknown, steps: None };
    let mut question = Scenario {
        name: name.to_owned().leak(),
        shows: "",
        settings,
        expect: properties(&settings, &recorded).into_iter().map(unknown).collect(),
        states: None,
        size: Size::Full,
        conditions: Vec::new(),
    };
    question.shows = in_words(&question).leak();
    questions.insert(question.name, question.clone());
    Ok(question)
}

fn changed(base: &Settings, name: &str) -> Result<Settings, String> {
    let mut parsed = Vec::new();
    for (setting, value) in changes(name) {
        let Some(setting) = Setting::named(setting) else {
            let names: Vec<&str> = Setting::all().map(Setting::name).collect();
            return Err(format!("`{setting}` cannot be changed; these can: {}", names.join(", ")));
        };
        parsed.push((setting, value));
    }
    // The protocol comes first, because it sets the default of the store's check.
    parsed.sort_by_key(|(setting, _)| *setting != Setting::Protocol);
    let mut settings = Settings { prefers_reduced_model: true, ..*base };
    for (setting, value) in parsed {
        setting.set(&mut settings, value)?;
    }
    validate(base, &settings)?;
    add_joiners(base, &mut settings)?;
    Ok(settings)
}
