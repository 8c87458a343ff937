//! Exports a trace as JSON, SVG or HTML.

use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use maud::html;
use redfence_model::explorer::draw::{Options, svg};

use super::super::error::PageError;
use super::super::selection::{Export, SelectedTrace};
use super::stepper::{self, Pane, stepper};

/// The content security policy of an exported HTML file. It must allow the file's inline script, so it also
/// sandboxes the page, which denies that script access to the server.
const SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
    base-uri 'none'; frame-ancestors 'none'; sandbox allow-scripts";

/// Returns the trace as a file in the requested format.
pub(in super::super) fn response(selected: &SelectedTrace, export: Export) -> Result<Response, PageError> {
    let (content_type, extension, text) = match export {
        Export::Svg => ("image/svg+xml", "svg", svg(&selected.trace, Options::default())),
        Export::Html => ("text/html; charset=utf-8", "html", standalone_html(selected)),
        Export::Json => {
            let text = selected
                .trace
                .to_json()
                .map_err(|error| PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
            ("application/json", "json", text)
        }
    };
    let suffix = selected.property().map_or("steps".into(), |property| property.name());
    let name = format!("inline; filename=\"{}-{suffix}.{extension}\"", selected.scenario.name);
    let policy = (export == Export::Html).then_some([(CONTENT_SECURITY_POLICY, SECURITY_POLICY)]);
    Ok(([(CONTENT_TYPE, content_type.to_owned()), (CONTENT_DISPOSITION, name)], policy, text).into_response())
}

/// Renders the trace as a self-contained HTML file.
fn standalone_html(selected: &SelectedTrace) -> String {
    let trace = &selected.trace;
    let title = redfence_model::explorer::draw::default_title(trace);
    let body = html! {
        div class="stage" {
            h1 class="small" { (title) }
            (stepper(&[Pane::single(trace)], None))
        }
        p class="keys" { (stepper::keys()) }
        (super::trace::assumptions(trace, None))
        (super::trace::table(trace, None, None))
    };
    super::standalone(&title, None, &body)
}
