//! Removes credentials from addresses and from usage errors.

use clap::error::{ContextKind, ContextValue};

use crate::output;

/// clap quotes the argument that it rejects, which may be a misplaced or mistyped URL.
pub(crate) fn usage_error(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue] {
        let Some(ContextValue::String(given)) = error.get(kind) else { continue };
        let shown = argument(given);
        if shown != *given {
            error.insert(kind, ContextValue::String(shown));
            // The tip repeats the argument.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

/// Any rejected input, made safe to quote.
pub(crate) fn argument(given: &str) -> String {
    if given.contains("-----BEGIN") {
        return "***".to_owned();
    }
    let is_address = given.contains(['@', '=']) || given.contains("://");
    output::escaped(&if is_address { masked(given) } else { given.to_owned() })
}

/// Addresses without users, passwords and query strings, which may also hold a password. The input need
/// not be valid: a password may contain unescaped delimiters.
pub(crate) fn masked(urls: &str) -> String {
    // libpq's `key=value` form, in which a quoted password can contain anything.
    if urls.split("://").next().is_some_and(|start| start.contains('=')) {
        return "***".to_owned();
    }
    let mut shown = Vec::new();
    let mut start = 0;
    for (comma, separator) in urls.match_indices([',', ' ', '\t', '\n']) {
        if !scheme(&urls[comma + 1..]).is_empty() {
            shown.push(masked_url(&urls[start..comma]) + separator);
            start = comma + 1;
        }
    }
    shown.push(masked_url(&urls[start..]));
    shown.concat()
}

fn masked_url(url: &str) -> String {
    let scheme = scheme(url);
    let (address, query) = match url.split_once('?') {
        // The password may be on either side of the `@`.
        Some((_, query)) if query.contains('@') => return format!("{scheme}***"),
        Some((address, _)) => (address, "?***"),
        None => (url, ""),
    };
    // A `password=..` setting, or `user:password` without a host.
    let hosts = address[scheme.len()..].rsplit('@').next().unwrap_or_default();
    let is_port = |rest: &str| {
        let mut parts = rest.split(|char: char| matches!(char, ',' | '/') || char.is_whitespace());
        parts.next().is_some_and(|port| port.is_empty() || port.parse::<u16>().is_ok())
    };
    let has_password = !hosts.contains('[') && !hosts.split(':').skip(1).all(is_port);
    if has_password
        || hosts.contains('=')
        || address.to_ascii_lowercase().contains("password") && address.contains('=')
    {
        return format!("{scheme}***");
    }
    match address.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}***@{host}{query}"),
        None => format!("{address}{query}"),
    }
}

/// The leading `SCHEME://`, or nothing if the scheme is unknown.
fn scheme(url: &str) -> &str {
    const KNOWN: [&str; 12] = [
        "redis",
        "rediss",
        "redis+unix",
        "valkey",
        "valkeys",
        "valkey+unix",
        "unix",
        "etcd",
        "etcds",
        "zookeeper",
        "postgres",
        "postgresql",
    ];
    let is_known =
        |name: &str| KNOWN.contains(&name.trim_end_matches("+sentinel").trim_end_matches("+cluster"));
    match url.split_once("://") {
        Some((name, rest)) if is_known(&name.trim_start().to_ascii_lowercase()) => {
            &url[..url.len() - rest.len()]
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_is_shown() {
        assert_eq!(masked("redis://u:p@a:1,rediss://:x@y@b"), "redis://***@a:1,rediss://***@b");
        assert_eq!(masked("redis://a:1"), "redis://a:1");
        for (urls, shown) in [
            ("redis://u:hunter2,x@a:1,redis://b:2", "redis://***@a:1,redis://b:2"),
            ("redis://a:1, redis://u:x@hunter2,y@b", "redis://a:1, redis://***@b"),
            ("redis://u:hunter2,x://y@a", "redis://***@a"),
            ("etcd://u:hunter2,x@a:1,b:2", "etcd://***@a:1,b:2"),
            ("postgresql://u:hunter2@a:1,b:2/db?password=hunter2", "postgresql://***@a:1,b:2/db?***"),
            ("u:hunter2://x@a", "***@a"),
            ("redis+unix:///a?pass=x,hunter2,unix:///b", "redis+unix:///a?***,unix:///b"),
            ("redis+unix:///a?pass=x@hunter2", "redis+unix://***"),
            ("redis://u:hunter2?x@a", "redis://***"),
            ("a:1 REDIS://:hunter2@b\nredis://:x hunter2@c", "a:1 REDIS://***@b\nredis://***@c"),
            ("redis://u:hunter2", "redis://***"),
            ("a:1,password=x@hunter2", "***"),
            ("redis://[::1]:1/2,b:2,", "redis://[::1]:1/2,b:2,"),
            (
                "redis+sentinel://:hunter2@a:1,b:2/m?sentinel_password=hunter2",
                "redis+sentinel://***@a:1,b:2/m?***",
            ),
            ("rediss+cluster://u:hunter2@a:1,b:2,redis://c", "rediss+cluster://***@a:1,b:2,redis://c"),
            ("host=a password='x redis://hunter2'", "***"),
            ("embedded:5", "embedded:5"),
        ] {
            assert_eq!(masked(urls), shown);
        }
    }
}
