//! Captures the library's log output.

use std::fmt::{Debug, Write as _};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::DefaultGuard;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

/// The lines that the library logged on this thread, at or above a minimum level.
#[derive(Clone, Debug)]
pub struct Lines {
    min_level: Level,
    captured: Arc<Mutex<Vec<(Level, String)>>>,
}

/// Captures lines at `info` and above until the guard is dropped. For tests on a current-thread runtime.
pub fn listen() -> (Lines, DefaultGuard) {
    listen_from(Level::INFO)
}

/// Like [`listen`], with another minimum level.
pub fn listen_from(min_level: Level) -> (Lines, DefaultGuard) {
    // `tracing` caches whether a call site is enabled. With a single dispatcher it consults only the first
    // thread to reach the site, which may have no subscriber. A second, unused dispatcher prevents that.
    static UNUSED_DISPATCHER: OnceLock<Dispatch> = OnceLock::new();
    UNUSED_DISPATCHER
        .get_or_init(|| Dispatch::new(Lines { min_level: Level::ERROR, captured: Arc::default() }));
    let lines = Lines { min_level, captured: Arc::default() };
    let guard = tracing::subscriber::set_default(lines.clone());
    (lines, guard)
}

impl Lines {
    fn count(&self, predicate: impl Fn(&(Level, String)) -> bool) -> usize {
        self.captured
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .filter(|line| predicate(line))
            .count()
    }

    /// Counts the lines that contain `text`.
    pub fn of(&self, text: &str) -> usize {
        self.count(|(_, line)| line.contains(text))
    }

    /// Returns every captured line with its level.
    pub fn all(&self) -> Vec<(Level, String)> {
        self.captured.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Counts the warnings and errors.
    pub fn warnings(&self) -> usize {
        self.count(|(level, _)| *level <= Level::WARN)
    }
}

struct FieldText(String);

impl Visit for FieldText {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {field}={value:?}").expect("a string takes what is written");
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= self.min_level
            && metadata.target().starts_with("redfence")
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = FieldText(String::new());
        event.record(&mut text);
        self.captured
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((*event.metadata().level(), text.0));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
