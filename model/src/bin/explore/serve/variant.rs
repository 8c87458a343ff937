//! A scenario with other faults and bounds, spelled in its name:
//! `s3-empty-restart~pause=1~margin=2`.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write;
use std::sync::{Mutex, PoisonError};

use axum::http::StatusCode;
use redfence_model::scenario::{Expect, Scenario, Verdict};
use redfence_model::trace::current_name;
use redfence_model::world::{Fault, Property, Settings, Time, UNLIMITED};

use super::error::PageError;

/// Precedes each override in a scenario's name.
pub(super) const SEPARATOR: char = '~';

/// The limit on distinct variant names. Each is leaked, because scenario names are `'static`.
const MAX_NAMES: usize = 1_000;
static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

/// A fault count or a bound that the user can override.
#[derive(Clone, Copy)]
pub(super) struct Setting {
    /// The setting's name in URLs and forms.
    pub(super) name: &'static str,
    /// The largest value that is accepted.
    pub(super) max: u8,
    kind: SettingKind,
}

#[derive(Clone, Copy)]
enum SettingKind {
    FaultCount(Fault),
    Attempts,
    Margin,
    FastNodes,
    SlowClients,
}

/// All settings that can be overridden.
pub(super) fn adjustable_settings() -> Vec<Setting> {
    let bounds = [
        Setting { name: "attempts", max: 2, kind: SettingKind::Attempts },
        Setting { name: "margin", max: 4, kind: SettingKind::Margin },
        Setting { name: "fast-nodes", max: 2, kind: SettingKind::FastNodes },
        Setting { name: "slow-clients", max: 2, kind: SettingKind::SlowClients },
    ];
    let fault = |fault: &Fault| Setting { name: fault.name(), max: 2, kind: SettingKind::FaultCount(*fault) };
    bounds.into_iter().chain(Fault::ALL.iter().map(fault)).collect()
}

/// Applies the form fields whose values differ from those of `base`.
pub(super) fn from_form(base: &Scenario, form: &HashMap<String, String>) -> Result<Scenario, PageError> {
    let given = |setting: &Setting| {
        let former =
            || form.iter().find(|(name, _)| current_name(name) == setting.name).map(|(_, text)| text);
        form.get(setting.name)
            .or_else(former)
            .filter(|text| !text.is_empty())
            .map(|text| (setting.name, text))
    };
    let mut changes = String::new();
    for (name, text) in adjustable_settings().iter().filter_map(given) {
        let (setting, value) = parse_override(name, text)?;
        if setting.kind.current(&base.settings) != Some(value) {
            let _ = write!(changes, "{SEPARATOR}{name}={value}");
        }
    }
    match changes.strip_prefix(SEPARATOR) {
        None => Ok(base.clone()),
        Some(changes) => with_overrides(base.clone(), changes),
    }
}

/// Applies overrides such as `pause=1~margin=2`. The result has no expected verdicts.
pub(super) fn with_overrides(base: Scenario, changes: &str) -> Result<Scenario, PageError> {
    let mut settings = base.settings;
    for change in changes.split(SEPARATOR) {
        let (name, text) = change.split_once('=').unwrap_or((change, ""));
        let (setting, value) = parse_override(name, text)?;
        settings = setting.kind.apply(settings, value).map_err(bad_request)?;
    }
    let unknown = |property| Expect { property, verdict: Verdict::Unknown, steps: None };
    let expected = base.expect.iter().map(|expect| expect.property);
    let fault_goals = Fault::ALL.iter().zip(settings.faults.counts());
    let fault_goals = fault_goals
        .filter(|(_, count)| (1..UNLIMITED).contains(count))
        .map(|(fault, _)| Property::Happens(*fault));
    let properties: Vec<Property> =
        expected.filter(|property| !matches!(property, Property::Happens(_))).chain(fault_goals).collect();
    Ok(Scenario {
        name: intern(format!("{}{SEPARATOR}{changes}", base.name))?,
        shows: "a scenario with changed faults or bounds",
        settings,
        expect: properties.into_iter().map(unknown).collect(),
        states: None,
        ..base
    })
}

fn bad_request(text: String) -> PageError {
    PageError::new(StatusCode::BAD_REQUEST, text)
}

fn parse_override(name: &str, text: &str) -> Result<(Setting, u8), PageError> {
    let all = adjustable_settings();
    let setting =
        all.iter().find(|setting| setting.name == current_name(name)).copied().ok_or_else(|| {
            let names: Vec<&str> = all.iter().map(|setting| setting.name).collect();
            bad_request(format!("`{name}` cannot be changed; these can: {}", names.join(", ")))
        })?;
    match text.parse() {
        Ok(value) if value <= setting.max => Ok((setting, value)),
        Ok(_) => Err(bad_request(format!("{name}: {text} is too large, at most {}", setting.max))),
        Err(_) => Err(bad_request(format!("{name}: `{text}` is not a number from 0 to {}", setting.max))),
    }
}

fn intern(name: String) -> Result<&'static str, PageError> {
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = names.get(name.as_str()) {
        return Ok(known);
    }
    if names.len() >= MAX_NAMES {
        let text =
            format!("the limit of {MAX_NAMES} changed scenarios is reached; restart the explorer for more");
        return Err(PageError::new(StatusCode::SERVICE_UNAVAILABLE, text));
    }
    let name: &'static str = name.leak();
    names.insert(name);
    Ok(name)
}

impl SettingKind {
    /// The current value; `None` for a clock setting in an untimed scenario.
    fn current(self, settings: &Settings) -> Option<u8> {
        match (self, settings.time) {
            (Self::FaultCount(fault), _) => Some(settings.faults.counts()[fault as usize]),
            (Self::Attempts, _) => Some(settings.attempts),
            (_, Time::Untimed) => None,
            (Self::Margin, Time::Timed { margin, .. }) => Some(margin),
            (Self::FastNodes, Time::Timed { fast, .. }) => Some(fast),
            (Self::SlowClients, Time::Timed { slow, .. }) => Some(slow),
        }
    }

    /// Returns `settings` with this setting changed to `value`.
    fn apply(self, settings: Settings, value: u8) -> Result<Settings, String> {
        let time = match (self, settings.time) {
            (Self::FaultCount(fault), _) => {
                return Ok(Settings { faults: settings.faults.with(fault, value), ..settings });
            }
            (Self::Attempts, _) if value == 0 => return Err("attempts: at least 1".into()),
            (Self::Attempts, _) => return Ok(Settings { attempts: value, ..settings }),
            (_, Time::Untimed) => return Err("in this scenario there are no clocks to change".into()),
            (_, Time::Timed { ttl, .. }) if value >= ttl => {
                return Err(format!("margin and drift must be less than the TTL: at most {}", ttl - 1));
            }
            (Self::Margin, Time::Timed { ttl, fast, slow, .. }) => {
                Time::Timed { ttl, margin: value, fast, slow }
            }
            (Self::FastNodes, Time::Timed { ttl, margin, slow, .. }) => {
                Time::Timed { ttl, margin, fast: value, slow }
            }
            (Self::SlowClients, Time::Timed { ttl, margin, fast, .. }) => {
                Time::Timed { ttl, margin, fast, slow: value }
            }
        };
        Ok(Settings { time, ..settings })
    }
}
