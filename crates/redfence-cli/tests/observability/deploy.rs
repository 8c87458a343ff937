//! The alerts and the dashboard refer only to metrics and runbook sections that exist.

use std::collections::BTreeSet;
use std::process::Command;

use redfence::metrics::ALL;
use serde_json::Value;

use crate::support::{live, require_nothing};
use crate::{read, repository};

pub(crate) const RULES: &str = "deploy/prometheus/redfence.rules.yml";
pub(crate) const DASHBOARD: &str = "deploy/grafana/dashboards/redfence.json";

/// Fails unless `prometheus` and `promtool` are installed.
pub(crate) fn require_prometheus() -> Result<(), String> {
    for program in ["prometheus", "promtool"] {
        let runs =
            Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success());
        if !runs {
            return Err(format!("{program} cannot be run: install it (Debian: prometheus)"));
        }
    }
    Ok(())
}

/// Runs promtool on files of `deploy/prometheus`.
#[track_caller]
fn promtool(arguments: &[&str]) {
    let folder = repository("deploy/prometheus");
    let output = Command::new("promtool").args(arguments).current_dir(folder).output().expect("it runs");
    let messages =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !messages.contains("FAILED"), "promtool {arguments:?}: {messages}");
}

#[live(needs = require_prometheus)]
fn promtool_accepts_the_rules_and_their_tests() {
    promtool(&["check", "rules", "redfence.rules.yml"]);
    promtool(&["test", "rules", "redfence.test.yml"]);
    promtool(&["check", "config", "prometheus.yml"]);
}

/// Collects the string values of the fields with these names, at any depth.
fn values_of<'a>(value: &'a Value, names: &[&str], found: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| match value {
            Value::String(text) if names.contains(&name.as_str()) => found.push(text),
            _ => values_of(value, names, found),
        }),
        Value::Array(values) => values.iter().for_each(|value| values_of(value, names, found)),
        _ => {}
    }
}

/// Every expression of the alerts.
pub(crate) fn expressions_of_rules() -> Vec<String> {
    let rules: Value = serde_saphyr::from_str(&read(RULES)).expect("YAML");
    let mut found = Vec::new();
    values_of(&rules, &["expr"], &mut found);
    found.into_iter().map(str::to_owned).collect()
}

/// Every expression of the dashboard, with its variables filled in.
pub(crate) fn expressions_of_dashboard() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).expect("JSON");
    let mut found = Vec::new();
    values_of(&dashboard, &["expr"], &mut found);
    found.iter().map(|text| text.replace("$__rate_interval", "1m").replace("$instance", ".*")).collect()
}

/// A metric of the server, whose queries `tests/system/operations/test_dashboard.py` runs.
const CLIENT_WRITES: &str = "redfence_client_writes_total";

#[live(needs = require_nothing)]
fn every_expression_names_metrics_that_exist() {
    let mut used = BTreeSet::new();
    let (rules, dashboard) = (expressions_of_rules(), expressions_of_dashboard());
    assert!(rules.len() >= 7 && dashboard.len() >= 20, "{} and {}", rules.len(), dashboard.len());
    for expression in rules.iter().chain(&dashboard) {
        let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names: Vec<_> = words.filter(|word| word.starts_with("redfence_")).collect();
        assert!(!names.is_empty(), "{expression}");
        for name in names.into_iter().filter(|name| *name != CLIENT_WRITES) {
            let is_named = |metric: &&redfence::metrics::Metric| {
                let rest = name.strip_prefix(metric.name);
                let is_histogram = matches!(metric.kind, redfence::metrics::Kind::Histogram(_));
                if is_histogram {
                    matches!(rest, Some("_bucket" | "_count" | "_sum"))
                } else {
                    rest == Some("")
                }
            };
            let metric =
                ALL.iter().find(is_named).unwrap_or_else(|| panic!("no metric {name}: {expression}"));
            used.insert(metric.name);
        }
    }
    let unused: Vec<_> = ALL.iter().map(|metric| metric.name).filter(|name| !used.contains(name)).collect();
    assert!(unused.is_empty(), "nobody looks at these: {unused:?}");
}

#[live(needs = require_nothing)]
fn every_alert_says_what_to_do() {
    let rules: Value = serde_saphyr::from_str(&read(RULES)).expect("YAML");
    let help = read("docs/operations.md");
    let alerts = rules["groups"][0]["rules"].as_array().expect("rules");
    for alert in alerts {
        let name = alert["alert"].as_str().expect("a name");
        assert!(
            ["warning", "critical"].contains(&alert["labels"]["severity"].as_str().unwrap_or("")),
            "{name}"
        );
        let has_annotation =
            |what: &str| alert["annotations"][what].as_str().is_some_and(|text| !text.is_empty());
        assert!(has_annotation("summary") && has_annotation("description"), "{name}");
        let url = alert["annotations"]["runbook_url"].as_str().unwrap_or_default();
        assert!(url.ends_with(&format!("docs/operations.md#{}", name.to_lowercase())), "{name}: {url}");
        assert!(help.lines().any(|line| line == format!("### {name}")), "docs/operations.md has no {name}");
    }
    let explained = help.lines().filter(|line| line.starts_with("### Redfence")).count();
    assert_eq!(explained, alerts.len(), "alerts that are explained, and alerts");
}
