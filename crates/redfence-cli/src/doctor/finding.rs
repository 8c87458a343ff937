//! The result type of all checks.

use std::fmt;

use redfence::lock::risk::Risk;
use serde::Serialize;

/// The result of a failed check: what is wrong, why it matters, and what to do next.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    /// A stable identifier of the check, for scripts.
    pub(super) check: &'static str,
    /// The affected nodes; empty if the finding concerns the whole deployment.
    pub(super) nodes: Vec<String>,
    pub(super) what: String,
    pub(super) why: &'static str,
    pub(super) next: String,
}

impl From<Risk> for Finding {
    fn from(Risk { check, is_problem, what, why, next }: Risk) -> Self {
        finding(if is_problem { Severity::Problem } else { Severity::Warning }, check, what, why, next)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// The node does not provide the information that the check needs.
    Unknown,
    /// Locks work, with reduced safety or speed.
    Warning,
    /// Locks fail, or may fail to protect.
    Problem,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Problem => "problem",
        })
    }
}

pub(super) fn finding(
    severity: Severity,
    check: &'static str,
    what: impl Into<String>,
    why: &'static str,
    next: impl Into<String>,
) -> Finding {
    Finding { severity, check, nodes: Vec::new(), what: what.into(), why, next: next.into() }
}

/// The finding of `--require-existing` for a deployment that does not exist.
pub(super) fn missing(what: impl Into<String>) -> Finding {
    let why = "the deployment was expected to exist, so its address is wrong or its data is lost";
    finding(
        Severity::Problem,
        "missing",
        what.into(),
        why,
        "check the address; if it is right, restore or set up the deployment",
    )
}
