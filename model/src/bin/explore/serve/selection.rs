//! Converts between traces and their URLs.

use std::collections::HashMap;
use std::time::Duration;

use axum::http::StatusCode;
use redfence_model::explorer::trace::{self, Trace};
use redfence_model::world::Property;
use redfence_model::world::question::{self, Error, Setting};
use redfence_model::world::scenario::{Scenario, similar};

use super::error::PageError;
use super::paths::ShortestPaths;

/// Paths with more steps are refused.
const MAX_STEPS: usize = 1_000;

/// A path through a scenario, with its trace and how it was selected.
pub(super) struct SelectedTrace {
    pub(super) scenario: Scenario,
    pub(super) path: Vec<usize>,
    pub(super) source: PathSource,
    pub(super) trace: Trace,
    /// Whether a search has shown that no path to the property is shorter.
    pub(super) is_shortest: bool,
}

/// Where a path comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathSource {
    /// The shortest known path to a violation or an instance of this property.
    Shortest(Property),
    /// A path chosen step by step, possibly forked from the shortest path for this property.
    Chosen(Option<Property>),
}

/// The file format of an exported trace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Export {
    Json,
    Svg,
    Html,
}

impl Export {
    /// Parses the format's name in a URL.
    pub(super) fn named(name: &str) -> Result<Self, PageError> {
        match name {
            "json" => Ok(Self::Json),
            "svg" => Ok(Self::Svg),
            "html" => Ok(Self::Html),
            _ => Err(PageError::new(
                StatusCode::NOT_FOUND,
                format!("a trace can be exported as json, svg or html, not as {name}"),
            )),
        }
    }
}

impl SelectedTrace {
    /// The shortest known trace to a violation or an instance of a property.
    pub(super) fn shortest(
        paths: &ShortestPaths,
        name: &str,
        property: &str,
        timeout: Duration,
    ) -> Result<Self, PageError> {
        let scenario = scenario(name)?;
        let property = self::property(&scenario, property)?;
        let Some(run) = paths.shortest(&scenario.clone().into(), property.as_str(), timeout)? else {
            return Err(PageError::new(
                StatusCode::NOT_FOUND,
                format!(
                    "{name}: no state {}: there is no trace",
                    redfence_model::explorer::report::looked_for(property.as_str(), property.kind())
                ),
            )
            .with_suggestions(vec![(format!("search {name} again"), question_url(name))]));
        };
        let selected = Self::new(scenario, run.path, PathSource::Shortest(property))?;
        Ok(Self { is_shortest: run.is_shortest, ..selected })
    }

    /// Builds the trace whose steps a URL lists.
    pub(super) fn chosen(name: &str, query: &HashMap<String, String>) -> Result<Self, PageError> {
        let scenario = scenario(name)?;
        let from = query.get("from").map(|from| property(&scenario, from)).transpose()?;
        let path = steps(query.get("steps").map_or("", String::as_str))?;
        Self::new(scenario, path, PathSource::Chosen(from))
    }

    /// The trace that this one was forked from, if any, provided that its search has finished.
    pub(super) fn origin(&self, paths: &ShortestPaths) -> Option<Self> {
        let PathSource::Chosen(Some(property)) = self.source else { return None };
        Self::shortest(paths, self.scenario.name, &property.name(), super::paths::PAGE_TIMEOUT).ok()
    }

    /// Replays `path` to record its trace.
    pub(super) fn new(scenario: Scenario, path: Vec<usize>, source: PathSource) -> Result<Self, PageError> {
        let trace = trace::record(&scenario, &path).map_err(|error| match error {
            trace::Error::Impossible { step, .. } => {
                let url = format!("/path/{}?steps={}", scenario.name, format_path(&path[..step - 1]));
                PageError::from(error).with_suggestions(vec![(format!("the steps before step {step}"), url)])
            }
            _ => error.into(),
        })?;
        Ok(Self { scenario, path, source, trace, is_shortest: false })
    }

    /// The number of steps.
    pub(super) fn len(&self) -> usize {
        self.path.len()
    }

    /// The URL of this trace at step `at`.
    pub(super) fn url_at(&self, at: usize) -> String {
        let name = self.scenario.name;
        match self.source {
            PathSource::Shortest(property) => format!("/trace/{name}/{}?at={at}", property.name()),
            PathSource::Chosen(_) => self.path_url(&self.path, at),
        }
    }

    /// The URL of the fork that takes `actions` after step `at`, at its end.
    pub(super) fn fork(&self, at: usize, actions: &[usize]) -> String {
        self.path_url(&[&self.path[..at], actions].concat(), at + actions.len())
    }

    /// The URL of the same fork, at step `at`.
    pub(super) fn continued(&self, at: usize, actions: &[usize]) -> String {
        self.path_url(&[&self.path[..at], actions].concat(), at)
    }

    fn path_url(&self, path: &[usize], at: usize) -> String {
        let from = self.property().map_or(String::new(), |property| format!("&from={}", property.name()));
        format!("/path/{}?steps={}&at={at}{from}", self.scenario.name, format_path(path))
    }

    /// The property of this shortest trace, or of the one that it was forked from.
    pub(super) fn property(&self) -> Option<Property> {
        match self.source {
            PathSource::Shortest(property) => Some(property),
            PathSource::Chosen(from) => from,
        }
    }

    /// The URL that exports this trace.
    pub(super) fn export(&self, form: &str) -> String {
        let name = self.scenario.name;
        match self.source {
            PathSource::Shortest(property) => format!("/trace/{name}/{}/{form}", property.name()),
            PathSource::Chosen(_) => format!("/path/{name}/{form}?steps={}", format_path(&self.path)),
        }
    }

    /// The value that identifies this trace in a `/compare` URL.
    pub(super) fn trace_id(&self) -> String {
        match self.source {
            PathSource::Shortest(property) => format!("{}/{}", self.scenario.name, property.name()),
            PathSource::Chosen(_) => format!("{}/{}", self.scenario.name, format_path(&self.path)),
        }
    }
}

/// Formats a path for a URL; `-` is the empty path.
pub(super) fn format_path(path: &[usize]) -> String {
    match path {
        [] => "-".into(),
        path => path.iter().map(usize::to_string).collect::<Vec<_>>().join("."),
    }
}

/// Parses a path from a URL.
pub(super) fn steps(text: &str) -> Result<Vec<usize>, PageError> {
    // A link at the end of a sentence often takes the full stop with it.
    let text = text.trim_suffix('.');
    if text.is_empty() || text == "-" {
        return Ok(Vec::new());
    }
    let invalid = |step: &str| {
        PageError::new(
            StatusCode::BAD_REQUEST,
            format!("steps are numbers separated by dots, as in 0.2.1, not `{step}`"),
        )
    };
    let path: Vec<usize> =
        text.split('.').map(|step| step.parse().map_err(|_| invalid(step))).collect::<Result<_, _>>()?;
    if path.len() > MAX_STEPS {
        return Err(PageError::new(StatusCode::BAD_REQUEST, format!("a path has at most {MAX_STEPS} steps")));
    }
    Ok(path)
}

/// Parses the `at` parameter, which selects a step.
pub(super) fn parse_step(query: &HashMap<String, String>) -> Result<Option<usize>, PageError> {
    let number = |text: &String| {
        text.parse().map_err(|_| {
            PageError::new(StatusCode::BAD_REQUEST, format!("`at` is the number of a step, not `{text}`"))
        })
    };
    query.get("at").map(number).transpose()
}

/// Finds a scenario, or the question that a name such as `custom~pause=1` spells.
pub(super) fn scenario(name: &str) -> Result<Scenario, PageError> {
    question::find(name).map_err(|error| match error {
        Error::Refused(reason) => PageError::new(StatusCode::BAD_REQUEST, reason),
        Error::Unknown(similar) => {
            let link = |name: &str| (name.to_owned(), format!("/path/{name}"));
            let text = format!("no scenario is named `{}`", question::base_name(name));
            PageError::new(StatusCode::NOT_FOUND, text)
                .with_suggestions(similar.into_iter().map(link).collect())
        }
    })
}

/// The address of a scenario's form, and of its answer.
pub(super) fn question_url(name: &str) -> String {
    format!("/run?scenario={name}")
}

/// The scenario that a form asks for, if it was filled from `shown`. An empty field changes nothing.
pub(super) fn from_form(shown: &Scenario, form: &HashMap<String, String>) -> Result<Scenario, PageError> {
    let base = scenario(question::base_name(shown.name))?;
    let field = |setting: Setting| {
        let sent = form.get(setting.name()).or(form.get(setting.label())).filter(|value| !value.is_empty());
        sent.cloned().or(setting.get(&shown.settings))
    };
    let differs = |setting: Setting, scenario: &Scenario| field(setting) != setting.get(&scenario.settings);
    let becomes_classic =
        differs(Setting::Protocol, shown) && field(Setting::Protocol).is_some_and(|it| it == "classic");
    let change = |setting: Setting| {
        if setting != Setting::Fence {
            return if differs(setting, &base) { field(setting) } else { None };
        }
        // As on the command line, classic Redlock brings its own fence, unless the user has chosen one.
        if becomes_classic && !differs(setting, shown) {
            return None;
        }
        // Another protocol has another default for the fence, so the form's own must be stated.
        if differs(setting, &base) || differs(Setting::Protocol, &base) { field(setting) } else { None }
    };
    let changes: Vec<_> =
        Setting::all().filter_map(|setting| Some((setting.name(), change(setting)?))).collect();
    scenario(&question::with_changes(base.name, changes.iter().map(|(name, value)| (*name, value.as_str()))))
}

/// The property of this name.
pub(super) fn property(scenario: &Scenario, name: &str) -> Result<Property, PageError> {
    let all: Vec<(String, Property)> =
        scenario.expect.iter().map(|expect| (expect.property.name(), expect.property)).collect();
    if let Some((_, property)) = all.iter().find(|(property, _)| property == name) {
        return Ok(*property);
    }
    let names = || all.iter().map(|(name, _)| name.as_str());
    let suggestions = match similar(name, names()) {
        suggestions if suggestions.is_empty() => names().collect(),
        suggestions => suggestions,
    };
    let link = |property: &str| (property.to_owned(), format!("/trace/{}/{property}", scenario.name));
    let text = format!("{} has no property named `{name}`", scenario.name);
    Err(PageError::new(StatusCode::NOT_FOUND, text)
        .with_suggestions(suggestions.into_iter().map(link).collect()))
}
