//! Exports a trace as JSON, SVG or HTML.

use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use maud::html;
use redfence_model::draw::{Options, svg};

use super::super::error::PageError;
use super::super::story::{Export, Story};
use super::stepper::{self, Pane, stepper};

/// The HTML file's script is inline, so it runs in a sandbox without access to the server.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; base-uri 'none'; \
                      frame-ancestors 'none'; sandbox allow-scripts";

/// Returns the trace as a file in the requested format.
pub(in super::super) fn answer(story: &Story, export: Export) -> Result<Response, PageError> {
    let (kind, end, text) = match export {
        Export::Svg => ("image/svg+xml", "svg", svg(&story.trace, Options::default())),
        Export::Html => ("text/html; charset=utf-8", "html", alone(story)),
        Export::Json => {
            let text = serde_json::to_string_pretty(&story.trace)
                .map_err(|error| PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
            ("application/json", "json", text)
        }
    };
    let what = story.property().map_or("steps".into(), |property| property.name());
    let name = format!("inline; filename=\"{}-{what}.{end}\"", story.scenario.name);
    let policy = (export == Export::Html).then_some([(CONTENT_SECURITY_POLICY, POLICY)]);
    Ok(([(CONTENT_TYPE, kind.to_owned()), (CONTENT_DISPOSITION, name)], policy, text).into_response())
}

/// Renders the trace as a self-contained HTML file.
fn alone(story: &Story) -> String {
    let trace = &story.trace;
    let title = format!("{}: {}", trace.scenario, trace.shows);
    let body = html! {
        div class="stage" {
            h1 class="small" { (title) }
            (stepper(&[Pane { trace, heading: None, notes: Vec::new() }], None))
        }
        p class="keys" { (stepper::keys()) }
        (super::story::assumptions(trace))
        (super::story::table(trace, None, None))
    };
    super::standalone(&title, None, &body)
}
