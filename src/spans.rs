//! All tracing spans of the library.
//!
//! ```text
//! lock.acquire          one call, with the pauses between its attempts
//!   lock.attempt        one attempt, or one queue entry
//!     lock.request      one request to one node
//! lock.extend           one extension; an automatic one begins its own trace
//!   lock.request
//! lock.release          one release; that of a dropped guard begins its own trace
//!   lock.request
//! lock.join             one rejoin of non-voting nodes
//! memory.update         one update, with all its tries
//! ```
//!
//! Their level is `debug`. There is none for the time in which a lock is held: a span is sent when it
//! ends, and a hold may last for days. All spans of one hold have the same `lock.owner`.

use tracing::field::Empty;
use tracing::{Span, debug_span};

use crate::proto::Owner;
use crate::proto::redlock::ReleaseOutcome;

pub(crate) fn acquire(backend: &'static str, lock_name: &str) -> Span {
    debug_span!(
        "lock.acquire",
        lock.backend = backend,
        lock.resource = lock_name,
        lock.owner = Empty,
        lock.token = Empty,
        outcome = Empty,
        otel.status_code = Empty
    )
}

pub(crate) fn attempt(lock_name: &str, owner: Owner) -> Span {
    debug_span!(
        "lock.attempt",
        lock.resource = lock_name,
        lock.owner = owner.short(),
        outcome = Empty,
        otel.status_code = Empty
    )
}

pub(crate) fn extend(lock_name: &str, owner: Owner) -> Span {
    debug_span!(
        "lock.extend",
        lock.resource = lock_name,
        lock.owner = owner.short(),
        outcome = Empty,
        otel.status_code = Empty
    )
}

pub(crate) fn release(lock_name: &str, owner: Owner) -> Span {
    debug_span!(
        "lock.release",
        lock.resource = lock_name,
        lock.owner = owner.short(),
        outcome = Empty,
        otel.status_code = Empty
    )
}

pub(crate) fn join() -> Span {
    debug_span!("lock.join", outcome = Empty)
}

#[cfg(feature = "memory")]
pub(crate) fn update(store: &str, key: &str, strategy: &'static str) -> Span {
    debug_span!(
        "memory.update",
        memory.store = store,
        memory.key = key,
        memory.strategy = strategy,
        memory.conflicts = Empty,
        outcome = Empty,
        otel.status_code = Empty
    )
}

/// The span of one request to a server. Without a parent span there is none, because each background request
/// would begin a trace.
pub(crate) fn request(system: &'static str, address: &str, name: &'static str) -> Span {
    if Span::current().is_none() {
        return Span::none();
    }
    debug_span!(
        "lock.request",
        otel.kind = "client",
        db.system.name = system,
        db.operation.name = name,
        server.address = address,
        error.type = Empty,
        otel.status_code = Empty
    )
}

/// Outcomes that do not mark a span as failed.
const NORMAL_OUTCOMES: [&str; 8] =
    ["acquired", "contended", "cancelled", "extended", "overtaken", "released", "updated", "kept"];

/// Records a span's outcome.
pub(crate) fn end(span: &Span, outcome: &'static str) {
    span.record("outcome", outcome);
    if !NORMAL_OUTCOMES.contains(&outcome) {
        span.record("otel.status_code", "ERROR");
    }
}

/// The outcome of a release, in a word.
pub(crate) const fn released(outcome: ReleaseOutcome) -> &'static str {
    match outcome {
        ReleaseOutcome::Released => "released",
        ReleaseOutcome::NotHeld => "not_held",
        _ => "unknown",
    }
}

/// Notes that a request failed.
pub(crate) fn fail(span: &Span, error: &'static str) {
    span.record("error.type", error).record("otel.status_code", "ERROR");
}

/// The span that the requests of one acquisition belong to at present: its attempt first, then an
/// extension, then its release.
#[derive(Debug)]
pub(crate) struct CurrentSpan {
    span: Span,
    /// The span of a caller's extension or release that has not started yet.
    next: Option<Span>,
    ended: bool,
}

impl CurrentSpan {
    pub(crate) const fn new(span: Span) -> Self {
        Self { span, next: None, ended: false }
    }

    /// Sets the span for the next [`begin`](Self::begin).
    pub(crate) fn set_next(&mut self, span: Span) {
        self.next = Some(span);
    }

    /// Starts an extension or a release, in the caller's span if there is one, and otherwise in a new one.
    pub(crate) fn begin(&mut self, new_span: impl FnOnce() -> Span) {
        self.span = self.next.take().unwrap_or_else(new_span);
        self.ended = false;
    }

    pub(crate) fn end(&mut self, outcome: &'static str) {
        end(&self.span, outcome);
        self.ended = true;
    }

    /// Closes the span if it has ended, so that later requests are not attributed to it.
    pub(crate) fn close_if_ended(&mut self) {
        if self.ended {
            self.span = Span::none();
        }
    }

    pub(crate) fn span(&self) -> &Span {
        &self.span
    }
}
