//! Parses request headers that have one value.

use std::time::Duration;

use axum::http::HeaderMap;

use super::problem::Problem;

/// Makes a write end its lease. The response repeats it, as `true`, if the client need not release the lock.
pub(super) const RELEASE_HEADER: &str = "redfence-release";

/// The value of a header that must not be repeated.
pub(super) fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a [u8]>, Problem> {
    let mut values = headers.get_all(name).into_iter();
    match (values.next(), values.next()) {
        (value, None) => Ok(value.map(|value| value.as_bytes())),
        _ => Err(Problem::invalid(format_args!("{name}: send this header once"))),
    }
}

/// The value of a header that holds a whole number. `hint` says what the number is.
pub(super) fn number_header(headers: &HeaderMap, name: &str, hint: &str) -> Result<Option<u64>, Problem> {
    let parse = |text| String::from_utf8_lossy(text).parse();
    let number = single_header(headers, name)?.map(parse).transpose();
    number.map_err(|_| Problem::invalid(format_args!("{name}: use {hint}")))
}

pub(super) fn duration_header(headers: &HeaderMap, name: &str) -> Result<Option<Duration>, Problem> {
    Ok(number_header(headers, name, "a whole number of milliseconds")?.map(Duration::from_millis))
}

/// How long a request may wait for other writers, if it says so.
pub(super) fn requested_wait(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    duration_header(headers, "Redfence-Wait-Ms")
}

/// A header that is `true` or `false`. A missing one is false.
pub(super) fn flag_header(headers: &HeaderMap, name: &str) -> Result<bool, Problem> {
    match single_header(headers, name)? {
        None | Some(b"false") => Ok(false),
        Some(b"true") => Ok(true),
        Some(_) => Err(Problem::invalid(format_args!("{name}: use true or false"))),
    }
}
