//! Logs on stderr.

use std::io::{IsTerminal, Stderr, stderr};
use std::sync::OnceLock;

use tracing::Subscriber;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::{EnvFilter, FilterExt, filter_fn};
use tracing_subscriber::layer::Layer;
use tracing_subscriber::registry::LookupSpan;

use crate::output::{LogFormat, note};

static BEFORE_EACH_EVENT: OnceLock<Box<dyn Fn() + Send + Sync>> = OnceLock::new();

/// Lets a process whose stderr is a file limit its size.
#[cfg(all(unix, feature = "serve"))]
pub(crate) fn before_each_event(prepare: impl Fn() + Send + Sync + 'static) {
    BEFORE_EACH_EVENT.get_or_init(|| Box::new(prepare));
}

fn writer() -> Stderr {
    if let Some(prepare) = BEFORE_EACH_EVENT.get() {
        prepare();
    }
    stderr()
}

/// Logs one line per event. Spans are omitted, because each event has the fields that identify it.
pub(super) fn layer<S>(level: &str) -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    // Hide rmcp's warnings: newer MCP clients request unsupported features, and then continue without them.
    let default = format!("{level},rmcp=error");
    let directives = if directives.is_empty() { &default } else { &directives };
    let filter = EnvFilter::try_new(directives).unwrap_or_else(|error| {
        note!("{}={directives} is not valid ({error}); using level {level}", EnvFilter::DEFAULT_ENV);
        EnvFilter::new(level)
    });
    let events = filter_fn(|metadata| metadata.is_event()).with_max_level_hint(LevelFilter::TRACE);
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let colors = stderr().is_terminal() && !plain;
    // A closed stderr must not cause a panic.
    let logs = tracing_subscriber::fmt::layer().with_writer(writer).log_internal_errors(false);
    let logs = match LogFormat::current() {
        LogFormat::Text => logs.with_ansi(colors).boxed(),
        LogFormat::Json => logs.json().flatten_event(true).boxed(),
    };
    logs.with_filter(filter.and(events))
}
