//! The error type of all commands: a message, its causes, a suggested next step, and an exit code.

use std::error::Error;

use redfence::DistributedLock;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::report::{NodeAnswer, NodeError};

use crate::exit::Exit;
use crate::remedy;

/// A failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    what: Box<dyn Error>,
    notes: Vec<String>,
    next: Option<String>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, what: impl Into<Box<dyn Error>>) -> Self {
        Self { exit, what: what.into(), notes: Vec::new(), next: None }
    }

    #[cfg(any(not(unix), feature = "mcp"))]
    pub(crate) fn needs_unix(what: &str) -> Self {
        Self::new(Exit::Configuration, format!("{what} needs Linux or macOS; on Windows, use it in WSL"))
    }

    /// Adds a line of context.
    pub(crate) fn note(mut self, note: String) -> Self {
        self.notes.push(note);
        self
    }

    /// Adds what to do next.
    pub(crate) fn next(mut self, step: impl Into<String>) -> Self {
        self.next = Some(step.into());
        self
    }

    /// The text for stderr, with each cause on its own line.
    pub(crate) fn message(&self) -> String {
        let causes = std::iter::successors(self.what.source(), |&error| error.source());
        let mut causes: Vec<_> = causes.map(ToString::to_string).collect();
        // Some errors include their cause in their own message.
        causes.dedup_by(|cause, outer| outer.ends_with(cause.as_str()));
        let mut text = format!("error: {}", self.what);
        text.extend(causes.iter().map(|cause| format!("\n  because: {cause}")));
        text.extend(self.notes.iter().map(|line| format!("\n  note: {line}")));
        text.extend(self.next.iter().map(|next| format!("\n  next: {next}")));
        text
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        let exit = match error {
            ConfigError::NoNodes
            | ConfigError::TooManyNodes { .. }
            | ConfigError::DuplicateNode { .. }
            | ConfigError::BadNode { .. }
            | ConfigError::PlainNode { .. }
            | ConfigError::BadEndpoint { .. }
            | ConfigError::SeveralBackends { .. }
            | ConfigError::NotCompiled { .. }
            | ConfigError::Namespace { .. }
            | ConfigError::WeakQuorum { .. } => Exit::Configuration,
            ConfigError::NoRuntime => Exit::Internal,
            _ => Exit::Usage,
        };
        let next = match error {
            ConfigError::NoNodes => Some("pass --nodes URL,URL,.. or set REDFENCE_NODES"),
            ConfigError::SeveralBackends { .. } => {
                Some("omit --nodes or --backend, and unset REDFENCE_NODES or REDFENCE_BACKEND")
            }
            ConfigError::WeakQuorum { .. } => Some("use three or five nodes, or pass --allow-weak-quorum"),
            _ => None,
        };
        Self { next: next.map(str::to_owned), ..Self::new(exit, error) }
    }
}

impl From<AcquireError> for Failure {
    fn from(error: AcquireError) -> Self {
        let (exit, next) = match &error {
            AcquireError::Config(config) => return config.clone().into(),
            AcquireError::Contended { .. } => (
                Exit::NotAcquired,
                "wait longer (--timeout 30s); to see who holds it, run redfence status RESOURCE".to_owned(),
            ),
            AcquireError::PlaceLost { .. } => (
                Exit::NotAcquired,
                "try again: this process was paused or disconnected, and its queue entry expired".to_owned(),
            ),
            AcquireError::ValidityExhausted { .. } => {
                (Exit::NotAcquired, "use a longer --ttl, or find out why the nodes are slow".to_owned())
            }
            AcquireError::NoQuorum { report, .. } if report.count(|answer| *answer == NodeAnswer::Empty) > 0 => {
                (Exit::NoQuorum, remedy::next_step(report.availability()).to_owned())
            }
            AcquireError::NoQuorum { needed, nodes, report, .. }
                if report.count(|answer| matches!(answer, NodeAnswer::Taken { .. })) > nodes - needed =>
            {
                (Exit::NoQuorum, "leftover keys block the lock: see redfence status RESOURCE, and redfence break".to_owned())
            }
            AcquireError::NoQuorum { report, .. } if report.len() == 1 => {
                (Exit::NoQuorum, "try again; if it persists, run redfence doctor".to_owned())
            }
            // A restarted node cannot vote until it has rejoined, which itself needs a quorum.
            AcquireError::NoQuorum { .. } => {
                (Exit::NoQuorum, "start the unreachable nodes, then try again".to_owned())
            }
            AcquireError::PermitsMismatch { theirs, .. } => {
                (Exit::Configuration, format!("pass --permits {theirs}; redfence list shows the holders"))
            }
            AcquireError::NotALock { report, .. }
                if report.count(|answer| matches!(answer, NodeAnswer::Failed(error) if error.is_key_without_ttl())) > 0 =>
            {
                let advice = "if redfence status RESOURCE shows a holder, the lock has lost its TTL: run redfence break";
                (Exit::Configuration, advice.to_owned())
            }
            AcquireError::NotALock { .. } => (Exit::Configuration, "use another resource name".to_owned()),
            AcquireError::Unusable { report, .. }
                if report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Tls(_)))) > 0 =>
            {
                (Exit::Configuration, "check --node-ca, --node-certificate and the nodes' certificates; for PostgreSQL, the URL".to_owned())
            }
            AcquireError::Unusable { .. } => {
                (Exit::Configuration, "fix what the nodes report, then try again".to_owned())
            }
            _ => (Exit::Internal, "please report this".to_owned()),
        };
        let specific = match &error {
            AcquireError::NoQuorum { report, .. } | AcquireError::Unusable { report, .. } => {
                remedy::of_report(report)
            }
            _ => None,
        };
        Self::new(exit, error).next(specific.map_or(next, str::to_owned))
    }
}

/// Converts an acquisition error to a failure. An acquisition that ended before every node had replied does
/// not show why a node has no vote, so this probes the nodes.
pub(crate) async fn not_acquired(locks: &DistributedLock, error: AcquireError) -> Failure {
    let unexplained = matches!(&error, AcquireError::NoQuorum { report, .. }
        if report.availability().is_none() && report.count(|answer| *answer == NodeAnswer::Empty) > 0);
    let failure = Failure::from(error);
    match unexplained {
        true => failure.next(remedy::next_step(locks.admin().readiness().await.availability())),
        false => failure,
    }
}
