//! What a store reports about itself.

/// The log target, which the manual names.
const TARGET: &str = "redfence::memory::health";

/// The optional parts of [`Store`](crate::memory::Store) that an implementation supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Capabilities {
    /// Whether `commit` and `fetch` are fully supported: several keys, expiry, stored embeddings,
    /// receipts, reservations, and a recorded token for each lock.
    pub transactions: bool,
    /// Whether nearest-neighbour search is supported.
    pub vector_search: bool,
    /// Whether the store keeps the [source](crate::memory::EmbeddingSource) of embeddings, and searches by it.
    #[doc(hidden)]
    pub computed_embeddings: bool,
}

/// One result of [`Store::check`](crate::memory::Store::check).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Finding {
    /// How serious it is.
    pub severity: Severity,
    /// A stable identifier, such as `store-eviction`.
    pub code: &'static str,
    /// The problem and its fix.
    pub message: String,
}

/// How serious a [`Finding`] is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum Severity {
    /// A limitation that puts no data at risk.
    Info,
    /// Acknowledged writes can be lost, or have been.
    Warning,
}

impl Finding {
    /// A finding of severity [`Severity::Info`].
    pub fn info(code: &'static str, message: impl Into<String>) -> Self {
        Self { severity: Severity::Info, code, message: message.into() }
    }

    /// A finding of severity [`Severity::Warning`].
    pub fn warning(code: &'static str, message: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, code, message: message.into() }
    }
}

pub(in crate::memory) fn log_warnings(store: &str, findings: &[Finding]) {
    for finding in findings.iter().filter(|finding| finding.severity == Severity::Warning) {
        tracing::warn!(target: TARGET, store, code = finding.code, "{}", finding.message);
    }
}
