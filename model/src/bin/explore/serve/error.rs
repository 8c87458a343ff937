//! Error responses, rendered as HTML pages.

use axum::extract::rejection::{FormRejection, PathRejection};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::html;
use redfence_model::explorer::trace::Error;

use super::pages;

#[derive(Debug)]
pub(super) struct PageError {
    status: StatusCode,
    text: String,
    /// Similar names with their URLs, for a name that was not found.
    suggestions: Vec<(String, String)>,
    /// The error is temporary, so the page reloads itself.
    is_temporary: bool,
}

impl PageError {
    /// The message, if the user's input was at fault.
    pub(super) fn bad_request_text(&self) -> Option<&str> {
        (self.status == StatusCode::BAD_REQUEST).then_some(&self.text)
    }

    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self { status, text: text.into(), suggestions: Vec::new(), is_temporary: false }
    }

    /// Creates an error whose page reloads until the result is available.
    pub(super) fn temporary(status: StatusCode, text: impl Into<String>) -> Self {
        Self { is_temporary: true, ..Self::new(status, text) }
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Suggests other pages.
    pub(super) fn with_suggestions(self, suggestions: Vec<(String, String)>) -> Self {
        Self { suggestions, ..self }
    }
}

impl From<Error> for PageError {
    fn from(error: Error) -> Self {
        match error {
            Error::Impossible { .. } | Error::Unscheduled { .. } => {
                Self::new(StatusCode::NOT_FOUND, error.to_string())
            }
            Error::Ended => Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}

impl From<PathRejection> for PageError {
    fn from(rejection: PathRejection) -> Self {
        Self::new(StatusCode::BAD_REQUEST, rejection.body_text())
    }
}

impl From<FormRejection> for PageError {
    fn from(rejection: FormRejection) -> Self {
        Self::new(StatusCode::BAD_REQUEST, rejection.body_text())
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let title = if self.is_temporary { "One moment" } else { "Not here" };
        let body = html! {
            @if self.is_temporary { meta http-equiv="refresh" content="1"; }
            h1 { (title) }
            p class="error" role=[self.is_temporary.then_some("status")] { (pages::prose(&self.text)) }
            @if !self.suggestions.is_empty() {
                p { "Did you mean" }
                ul { @for (name, href) in &self.suggestions { li { a href=(href) { (name) } } } }
            }
            p { a href="/scenarios" { "All scenarios" } }
        };
        let page = pages::served_page(title, "", &body).into_string();
        (self.status, [(axum::http::header::CONTENT_TYPE, "text/html; charset=utf-8")], page).into_response()
    }
}
