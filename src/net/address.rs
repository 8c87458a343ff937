//! Validates addresses that may contain a password.
//!
//! An error never quotes an invalid address, because a parser can mistake part of the password for the host.

use redis::{ConnectionInfo, IntoConnectionInfo, RedisError};

/// Characters that end a user name or a password early in every URL parser.
pub(crate) const ENDS_CREDENTIALS: &[char] = &['/', '?', '#'];

/// Rejects a URL whose user name or password contains an unencoded `special` character, or an invalid percent
/// escape.
pub(crate) fn check_credentials(url: &str, special: &[char]) -> Result<(), &'static str> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    // A socket URL has no credentials before its path, which may contain `@`.
    if rest.starts_with('/') {
        return Ok(());
    }
    let credentials = rest.rsplit_once('@').map(|(before, _)| before);
    match credentials {
        Some(text) if text.contains(special) || text.contains(char::is_control) || !is_encoded(text) => {
            Err("the user name or the password holds a special character; write it percent-encoded: \
                 %40 for @, %3A for :, %2F for /, %3F for ?, %23 for #, %25 for %")
        }
        _ => Ok(()),
    }
}

/// Whether each `%` is followed by two hexadecimal digits.
fn is_encoded(text: &str) -> bool {
    text.split('%').skip(1).all(|code| {
        let code = code.as_bytes();
        code.len() >= 2 && code[..2].iter().all(u8::is_ascii_hexdigit)
    })
}

/// Reads the URL of a Redis server. The error shows nothing of it.
pub(crate) fn redis_url(url: &str) -> Result<ConnectionInfo, String> {
    check_credentials(url, ENDS_CREDENTIALS)?;
    // The text after the dash can quote the URL.
    let what = |error: RedisError| error.to_string().split(" - ").next().unwrap_or_default().to_owned();
    url.into_connection_info().map_err(what)
}

/// Whether the host of a URL names this machine without a lookup.
pub fn is_this_machine(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host.trim_end_matches('.').rsplit('.').next() == Some("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_several_names() {
        for host in
            ["localhost", "localhost.", "app.localhost", "127.0.0.2", "[::1]", "[::ffff:7f00:1]", "0.0.0.0"]
        {
            assert!(is_this_machine(host), "{host}");
        }
        for host in ["localhost.example", "notlocalhost", "10.0.0.1"] {
            assert!(!is_this_machine(host), "{host}");
        }
    }

    #[test]
    fn special_characters_of_a_password_must_be_encoded() {
        let check = |url| check_credentials(url, ENDS_CREDENTIALS);
        let good = [
            "redis://host:1/2",
            "redis://u:p%40%2f@host",
            "redis://:a:b@host",
            "redis://:a@b@host",
            "unix:///run/redis@main/socket?pass=x",
            "rediss://u:p@host/#insecure",
        ];
        for url in good {
            assert_eq!(check(url), Ok(()), "{url}");
        }
        for url in ["redis://u:a/b@host", "redis://u:a#b@h", "redis://u:a?b@h", "redis://u:100%@h", "u:a/b@h"]
        {
            assert!(check(url).is_err_and(|advice| advice.contains("%40 for @")), "{url}");
        }
        assert!(check_credentials("postgres://u:a@b@host", &['@']).is_err());
    }

    #[test]
    fn the_error_of_a_redis_url_shows_no_part_of_it() {
        for url in
            ["redis://secret:secret", "redis://h/secret", "redis://h?protocol=secret", "secret://h", "secret"]
        {
            let error = redis_url(url).expect_err(url);
            assert!(!error.contains("secret"), "{error}");
        }
        assert_eq!(redis_url("redis://u:p%40@host").unwrap().redis_settings().password(), Some("p@"));
    }
}
