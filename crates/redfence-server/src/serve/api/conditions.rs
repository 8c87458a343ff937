//! Conditional requests (RFC 9110, section 13). A condition is honoured or refused, never ignored.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::guards::{GUARD_HEADER, GUARD_VERSION_HEADER};
use crate::serve::headers::single_header;
use crate::serve::problem::Problem;
use crate::service::content::Condition;

const IF_MATCH: &str = "If-Match";
const IF_NONE_MATCH: &str = "If-None-Match";

pub(super) fn of_write(headers: &HeaderMap) -> Result<Condition, Problem> {
    refuse_dates(headers)?;
    match (single_header(headers, IF_MATCH)?, single_header(headers, IF_NONE_MATCH)?) {
        (None, None) => Ok(Condition::Always),
        (None, Some(b"*")) => Ok(Condition::Absent),
        (_, Some(_)) => Err(Problem::invalid("If-None-Match: a write accepts only *, and not with If-Match")),
        (Some(tag), None) => version(tag)
            .map(Condition::Version)
            .ok_or_else(|| Problem::invalid("If-Match: use the ETag of a value, as in \"7\"")),
    }
}

/// Answers a read that found a value at version `current`.
pub(super) fn respond(
    headers: &HeaderMap,
    current: u64,
    body: impl IntoResponse,
) -> Result<Response, Problem> {
    let matches = |name: &str, weak: &[u8]| {
        let lists = headers.get_all(name).into_iter();
        let mut tags =
            lists.flat_map(|list| list.as_bytes().split(|&byte| byte == b',')).map(<[u8]>::trim_ascii);
        tags.any(|tag| tag == b"*" || version(tag.trim_prefix(weak)) == Some(current))
    };
    if headers.contains_key(IF_MATCH) && !matches(IF_MATCH, b"") {
        let conflict =
            Problem::new(StatusCode::PRECONDITION_FAILED, "conflict", "the value has another version");
        return Err(conflict.with(|document| document.version = Some(current)));
    }
    let tag = [(header::ETAG, etag(current))];
    Ok(match matches(IF_NONE_MATCH, b"W/") {
        true => (StatusCode::NOT_MODIFIED, tag).into_response(),
        false => (tag, body).into_response(),
    })
}

/// Refuses all conditional headers, for a route whose response has no version.
pub(super) fn refuse_all(headers: &HeaderMap) -> Result<(), Problem> {
    refuse(headers, &[IF_MATCH, IF_NONE_MATCH])?;
    refuse_all_but_versions(headers)
}

/// Refuses the conditions that a read of one value does not support.
pub(super) fn refuse_all_but_versions(headers: &HeaderMap) -> Result<(), Problem> {
    refuse(headers, &[GUARD_HEADER, GUARD_VERSION_HEADER])?;
    refuse_dates(headers)
}

fn refuse_dates(headers: &HeaderMap) -> Result<(), Problem> {
    refuse(headers, &["If-Modified-Since", "If-Unmodified-Since", "If-Range"])
}

pub(super) fn etag(version: u64) -> String {
    format!("\"{version}\"")
}

fn version(tag: &[u8]) -> Option<u64> {
    str::from_utf8(tag).ok()?.trim_matches('"').parse().ok()
}

fn refuse(headers: &HeaderMap, names: &[&str]) -> Result<(), Problem> {
    match names.iter().find(|name| headers.contains_key(**name)) {
        Some(name) => {
            Err(Problem::invalid(format_args!("{name}: this route does not support the condition")))
        }
        None => Ok(()),
    }
}
