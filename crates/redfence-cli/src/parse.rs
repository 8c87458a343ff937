//! Parsers for argument values, such as lock names, durations and addresses.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use redfence_proto::Ttl;

/// The default TTL of `run`, which is longer than the library's.
pub(crate) const RUN_TTL: &str = "30s";

/// Rejects an empty lock name. The library checks the limits that depend on the back end.
pub(crate) fn lock_name(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("the resource name is empty".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses a duration that is a valid TTL.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let length = duration(text)?;
    match Ttl::from_duration(length) {
        Some(_) => Ok(length),
        None => Err("it must be a whole number of milliseconds, from 1ms to about 24 days".to_owned()),
    }
}

/// Parses a limit on a size, with an optional unit. Zero is refused, because users mean "no limit" by it.
#[cfg(any(unix, feature = "serve"))]
pub(crate) fn bytes(text: &str) -> Result<usize, String> {
    let size = text.trim().parse::<bytesize::ByteSize>().ok();
    // The parser saturates instead of reporting an overflow.
    let count = size.map(|size| size.as_u64()).filter(|count| (1..u64::MAX).contains(count));
    let bytes = count.and_then(|count| usize::try_from(count).ok());
    bytes.ok_or_else(|| "use a positive number of bytes, or a size such as 16MiB".to_owned())
}

/// Parses the URL of a store.
#[cfg(any(feature = "serve", feature = "mcp"))]
pub(crate) fn store(text: &str) -> Result<redfence::memory::StoreUrl, String> {
    let known = "use in-process, sqlite:PATH, redis://HOST:PORT or postgres://HOST/DB";
    text.parse().map_err(|_| known.to_owned())
}

/// A path, which unlike clap's may be empty.
pub(crate) fn optional_path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|path| match path.to_string_lossy().contains("-----BEGIN") {
        true => Err("expected a file name, not PEM text"),
        false => Ok(PathBuf::from(path)),
    })
}

/// Parses a duration with units, ignoring case.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    if text.split(|char: char| !char.is_alphabetic()).any(|unit| unit == "M") {
        return Err("M is ambiguous; write m for minutes, or months".to_owned());
    }
    humantime::parse_duration(text.to_ascii_lowercase().trim())
        .map_err(|error| format!("{error}; a duration is a number with a unit: 10s, 250ms, 1m 30s"))
}

/// Writes a duration as [`duration`] reads it, for the default of an option.
pub(crate) fn duration_text(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// Removes the quotes that an environment file may leave around a list of addresses, and turns semicolons
/// between addresses into commas.
pub(crate) fn address_list(text: &str) -> Result<String, !> {
    let unquoted =
        ['"', '\''].into_iter().find_map(|quote| text.trim().strip_prefix(quote)?.strip_suffix(quote));
    let text = unquoted.unwrap_or(text);
    let separates = |at: usize| {
        let before = text[..at].rsplit("://").next();
        let after = text[at..].split("://").next();
        // A semicolon within a path, a query or a password is not a separator.
        before.is_some_and(|url| !url.starts_with('/') && !url.contains('?'))
            && after.is_some_and(|rest| !rest.contains('@'))
            && !text.to_ascii_lowercase().contains("zookeeper://")
            && postgres_url(text).is_none()
    };
    Ok(text.char_indices().map(|(at, char)| if char == ';' && separates(at) { ',' } else { char }).collect())
}

/// Splits addresses at commas, and at whitespace that is not within a password or a path. A trailing comma
/// is ignored. Other empty entries are kept, since a missing node changes the quorum.
pub(crate) fn addresses(text: &str) -> Vec<String> {
    let text = text.trim();
    let mut entries = Vec::new();
    for part in text.trim_suffix(',').split(',') {
        let mut entry = String::new();
        for word in part.trim().split_inclusive(char::is_whitespace) {
            let complete = entry.trim().rsplit_once('@').is_some_and(|(_, host)| is_host_and_port(host))
                || entry.contains(['\r', '\n']);
            let begins = word.contains("://") || is_host_and_port(word.trim());
            if (complete || begins) && !entry.is_empty() && !word.trim().is_empty() {
                entries.push(std::mem::take(&mut entry).trim().to_owned());
            }
            entry.push_str(word);
        }
        entries.push(entry);
    }
    entries
}

/// The value of `--backend` as a PostgreSQL connection string, if it is one. Its commas separate hosts, not
/// URLs.
pub(crate) fn postgres_url(backend: &str) -> Option<String> {
    let backend = backend.trim();
    if let Ok(redfence::memory::StoreUrl::Postgres(url)) = backend.parse() {
        return Some(url);
    }
    let (scheme, rest) = backend.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    matches!(scheme.as_str(), "postgres" | "postgresql").then(|| format!("{scheme}://{rest}"))
}

/// Whether this is `HOST:PORT` and nothing else.
pub(crate) fn is_host_and_port(text: &str) -> bool {
    let is_name = |host: &str| {
        !host.is_empty() && host.chars().all(|char| char.is_alphanumeric() || "._-".contains(char))
    };
    text.parse::<SocketAddr>().is_ok()
        || text.split_once(':').is_some_and(|(host, port)| is_name(host) && port.parse::<u16>().is_ok())
}

/// Parses an address to listen on. A port alone means that port on 127.0.0.1.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    let expected = "expected HOST:PORT or PORT, as in 127.0.0.1:9464";
    let addresses: Vec<_> = match text.parse::<u16>() {
        Ok(port) => vec![SocketAddr::from(([127, 0, 0, 1], port))],
        Err(_) => text.to_socket_addrs().map_err(|error| format!("{error}; {expected}"))?.collect(),
    };
    // A host name may resolve to both IPv4 and IPv6 addresses.
    let found = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    match found {
        Some(address) if address.port() != 0 => Ok(*address),
        _ => Err(expected.to_owned()),
    }
}

/// The number of permits of a semaphore.
pub(crate) fn permits(text: &str) -> Result<u32, String> {
    use redfence_proto::primitives::semaphore::Size;
    let size = text.parse().ok().and_then(Size::new);
    size.map(Size::get).ok_or_else(|| format!("expected a whole number from 1 to {}", Size::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_to_listen_on_is_a_port_or_names_a_host() {
        for (text, expected) in [
            ("9464", "127.0.0.1:9464"),
            ("0.0.0.0:9464", "0.0.0.0:9464"),
            ("localhost:9464", "127.0.0.1:9464"),
            ("[::1]:9464", "[::1]:9464"),
        ] {
            assert_eq!(listen_address(text).map(|address| address.to_string()).as_deref(), Ok(expected));
        }
        for wrong in ["", "0", "localhost", "127.0.0.1", "127.0.0.1:99999", "70000", "http://127.0.0.1:9464"]
        {
            assert!(listen_address(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn units_ignore_case_except_for_months() {
        for (text, seconds) in [
            ("30S", 30),
            ("1H", 3_600),
            (" 2 Min\r", 120),
            ("1000MS", 1),
            ("1H30m", 5_400),
            ("1month", 2_630_016),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["1M", "1H30M", "1M30S"] {
            assert!(duration(text).unwrap_err().contains("ambiguous"));
        }
    }

    #[test]
    fn quotes_and_semicolons_are_normalized_outside_passwords_and_paths() {
        for (text, expected) in [
            ("\"redis://:a;b@c:1/0;redis://:d@e; f:2;\"", "redis://:a;b@c:1/0,redis://:d@e, f:2,"),
            ("'unix:///a;b?pass=c;d'", "unix:///a;b?pass=c;d"),
            ("zookeeper://a:1/b;c", "zookeeper://a:1/b;c"),
            ("'postgres://a:1,b:2/c;d'", "postgres://a:1,b:2/c;d"),
        ] {
            assert_eq!(address_list(text).as_deref(), Ok(expected));
        }
    }
}
