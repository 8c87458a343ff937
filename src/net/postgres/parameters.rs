//! Splits a URL or a `key=value` string into libpq's parameters.
//!
//! Errors quote no value, and no name that could be a piece of a password.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::net::address::check_credentials;

const EXPECTED_FORMAT: &str = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE, special characters percent-encoded \
                        (%40 for @), or host=HOST dbname=DATABASE";

/// Every parameter, with its environment variable if it has one.
pub(super) const KNOWN_PARAMETERS: &[(&str, &str)] = &[
    ("application_name", "PGAPPNAME"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("client_encoding", ""),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("fallback_application_name", ""),
    ("gssdelegation", ""),
    ("gssencmode", "PGGSSENCMODE"),
    ("gsslib", ""),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("keepalives", ""),
    ("keepalives_count", ""),
    ("keepalives_idle", ""),
    ("keepalives_interval", ""),
    ("krbsrvname", ""),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS"),
    ("max_protocol_version", ""),
    ("min_protocol_version", "PGMINPROTOCOLVERSION"),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", "PGPASSWORD"),
    ("port", "PGPORT"),
    ("replication", ""),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("service", "PGSERVICE"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcompression", ""),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslpassword", ""),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslsni", "PGSSLSNI"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("tcp_user_timeout", ""),
    ("user", "PGUSER"),
    // libpq does not have these.
    ("pool_idle_timeout", ""),
    ("pool_size", ""),
    ("schema", ""),
];

/// Values are bytes, because a password need not be UTF-8.
#[derive(Clone, Default)]
pub(super) struct Parameters {
    values: BTreeMap<&'static str, Vec<u8>>,
    /// How many hosts at the start of the list are [overridden](super::overridden) in libpq.
    pub(super) overridden: usize,
}

impl Parameters {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut parameters = Self::default();
        match after_scheme(text) {
            Some(rest) => parameters.read_url(rest)?,
            None if text.contains('=') => parameters.read_pairs(text)?,
            None => return Err(EXPECTED_FORMAT.to_owned()),
        }
        Ok(parameters)
    }

    /// `None` if the value is missing or empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.bytes(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    pub(super) fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.values.get(name).map(Vec::as_slice).filter(|value| !value.is_empty())
    }

    /// The elements of a comma-separated value.
    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        self.get(name).map(|list| list.split(',').collect()).unwrap_or_default()
    }

    /// Whether the parameter is set. An empty value counts, so it hides a default.
    pub(super) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Takes the missing parameters from `defaults`.
    pub(super) fn fill_defaults(&mut self, defaults: Self) {
        for (name, value) in defaults.values {
            self.values.entry(name).or_insert(value);
        }
    }

    pub(super) fn set(&mut self, name: &str, value: impl Into<Vec<u8>>) -> Result<(), String> {
        let value = value.into();
        let (name, value) = match (name, &value[..]) {
            ("ssl", b"true") | ("requiressl", b"1") => ("sslmode", b"require".to_vec()),
            ("requiressl", _) => ("sslmode", b"prefer".to_vec()),
            ("keepalives_retries", _) => ("keepalives_count", value),
            _ => (name, value),
        };
        let Some((name, _)) = KNOWN_PARAMETERS.iter().find(|(known, _)| *known == name) else {
            let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
            return Err(match is_word && !name.is_empty() {
                true => format!("unknown parameter `{name}`; remove it, or correct its name"),
                false => EXPECTED_FORMAT.to_owned(),
            });
        };
        if *name != "password" && std::str::from_utf8(&value).is_err() {
            return Err(invalid(name));
        }
        self.values.insert(name, value);
        Ok(())
    }

    /// `rest` follows the scheme.
    fn read_url(&mut self, rest: &str) -> Result<(), String> {
        let (before_query, query) = rest.split_once('?').unwrap_or((rest, ""));
        let pairs = || query.split_terminator('&').map(|pair| pair.split_once('='));
        // An `@` after the `?` may end a password, unless the query consists of parameters.
        let is_query =
            pairs().all(|pair| pair.is_some_and(|(name, value)| Self::default().set(name, value).is_ok()));
        check_credentials(
            &format!("://{}", if is_query { before_query } else { rest }),
            &['@', '/', '?', '#'],
        )?;
        let (authority, database) = before_query.split_once('/').unwrap_or((before_query, ""));
        let (credentials, servers) = authority.split_once('@').unwrap_or(("", authority));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let mut hosts = Vec::new();
        let mut ports = Vec::new();
        // Splitting an empty list would yield one server without a name.
        if !servers.is_empty() {
            for server in servers.split(',') {
                let (host, port) = host_and_port(server)?;
                hosts.push(decoded(host));
                ports.push(decoded(port));
            }
        }
        for (name, value) in [("user", user), ("password", password), ("dbname", database)] {
            if !value.is_empty() {
                self.set(name, decoded(value))?;
            }
        }
        // Repeated parameters add to the lists if their lengths then fit. libpq keeps only the last.
        let mut last_hosts = hosts.clone();
        let mut last_addresses = Vec::new();
        let mut addresses = Vec::new();
        let mut last_ports = None;
        let mut follows_password = false;
        let elements =
            |value: &[u8]| value.split(|byte| *byte == b',').map(<[u8]>::to_vec).collect::<Vec<_>>();
        for pair in pairs() {
            let (name, value) = pair.ok_or_else(|| format!("a parameter has no value; {EXPECTED_FORMAT}"))?;
            let name = String::from_utf8_lossy_owned(decoded(name));
            let value = decoded(value);
            match name.as_str() {
                "host" => {
                    hosts.retain(|host| !host.is_empty());
                    last_hosts = elements(&value);
                    hosts.extend_from_slice(&last_hosts);
                }
                "hostaddr" => {
                    last_addresses = elements(&value);
                    addresses.extend_from_slice(&last_addresses);
                }
                "port" => ports.extend(last_ports.insert(elements(&value)).clone()),
                _ => self.set_hiding_password(follows_password, &name, value)?,
            }
            follows_password = name.ends_with("password");
        }
        let count = hosts.len().max(addresses.len());
        let last_ports = last_ports.unwrap_or_else(|| ports.clone());
        if ports.len() != count {
            ports.clone_from(&last_ports);
        }
        let mut lists = [hosts, addresses, ports];
        let last = [last_hosts, last_addresses, last_ports];
        if lengths_fit(lists.each_ref().map(Vec::len)) {
            self.overridden =
                lists.iter().zip(&last).map(|(all, last)| all.len() - last.len()).max().unwrap_or(0);
        } else {
            lists = last;
        }
        for (name, list) in ["host", "hostaddr", "port"].into_iter().zip(lists) {
            let value = list.join(&b',');
            if !value.is_empty() {
                self.set(name, value)?;
            }
        }
        Ok(())
    }

    fn read_pairs(&mut self, text: &str) -> Result<(), String> {
        let mut rest = text.trim_ascii_start();
        let mut follows_password = false;
        while !rest.is_empty() {
            let pair = rest.split_once('=').map(|(name, after)| (name.trim_ascii_end(), after));
            let (name, after) = pair.ok_or_else(|| format!("a parameter has no value; {EXPECTED_FORMAT}"))?;
            let after = after.trim_ascii_start();
            let is_quoted = after.starts_with('\'');
            let mut chars = after[usize::from(is_quoted)..].chars();
            let mut value = String::new();
            loop {
                match chars.next() {
                    Some('\\') => value.extend(chars.next()),
                    Some('\'') if is_quoted => break,
                    None if is_quoted => return Err("a quoted value has no closing quote".to_owned()),
                    Some(char) if is_quoted || !char.is_ascii_whitespace() => value.push(char),
                    _ => break,
                }
            }
            self.set_hiding_password(follows_password, name, value.into())?;
            let after = chars.as_str();
            rest = after.trim_ascii_start();
            let is_closed = is_quoted && rest.len() < after.len();
            follows_password = name.ends_with("password") && !is_closed;
        }
        Ok(())
    }

    /// Like `set`, but an error does not quote a name that follows a password, since it may be a part of it.
    fn set_hiding_password(
        &mut self,
        follows_password: bool,
        name: &str,
        value: Vec<u8>,
    ) -> Result<(), String> {
        self.set(name, value).map_err(|problem| match follows_password {
            true => {
                "the parameter after the password is unknown; if it is a part of the password, write %26 for \
                     & in a URL, or quote the value in a key=value string"
                    .to_owned()
            }
            false => problem,
        })
    }
}

/// What follows `postgres://`, `postgresql://` or SQLAlchemy's `postgresql+DRIVER://`.
pub(super) fn after_scheme(text: &str) -> Option<&str> {
    let (scheme, rest) = text.split_once("://")?;
    matches!(scheme.split('+').next(), Some("postgres" | "postgresql")).then_some(rest)
}

/// Whether lists of `host`, `hostaddr` and `port` with these lengths describe one list of servers.
pub(super) fn lengths_fit([names, addresses, ports]: [usize; 3]) -> bool {
    let count = names.max(addresses).max(1);
    [0, count].contains(&names.min(addresses)) && [0, 1, count].contains(&ports)
}

pub(super) fn invalid(name: &str) -> String {
    format!("invalid value for option `{name}`")
}

fn host_and_port(server: &str) -> Result<(&str, &str), String> {
    let (host, port) = match server.strip_prefix('[').map(|rest| rest.split_once(']')) {
        None => server.split_once(':').unwrap_or((server, "")),
        Some(Some((host, ""))) => (host, ""),
        Some(Some((host, rest))) if rest.starts_with(':') => (host, &rest[1..]),
        Some(_) => return Err(format!("{}; {EXPECTED_FORMAT}", invalid("host"))),
    };
    match decoded(port).iter().all(u8::is_ascii_digit) {
        true => Ok((host, port)),
        false => Err(format!("{}; {EXPECTED_FORMAT}", invalid("port"))),
    }
}

fn decoded(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        let pair = |(name, value): (_, Vec<u8>)| format!("{name}={}", String::from_utf8_lossy(&value));
        Parameters::parse(text).expect(text).values.into_iter().map(pair).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn both_forms_give_the_same_parameters() {
        for (text, expected) in [
            ("postgresql://", ""),
            ("postgres://u:p%40@h:1/d%2F", "dbname=d/ host=h password=p@ port=1 user=u"),
            ("postgres://[::1],b:2?ssl=true", "host=::1,b port=,2 sslmode=require"),
            ("postgres://u@:1/d?host=/run", "dbname=d host=/run port=1 user=u"),
            ("postgres:///d?host=a,b&port=1,2", "dbname=d host=a,b port=1,2"),
            ("postgres://a,b/d?port=1&dbname=e&user=u@v", "dbname=e host=a,b port=1 user=u@v"),
            ("postgres://a/?host=b&port=2", "host=a,b port=,2"),
            ("postgres://a:1,b:2?host=c,d", "host=c,d port=1,2"),
            ("postgres://a?host=b&hostaddr=::1", "host=b hostaddr=::1"),
            ("postgres://a?hostaddr=::2&hostaddr=::1", "host=a hostaddr=::1"),
            (r" host = a password='b \' c' user=d\ e dbname=''", "dbname= host=a password=b ' c user=d e"),
            ("port=1 port=2 requiressl=1", "port=2 sslmode=require"),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
    }

    #[test]
    fn an_error_names_the_parameter_and_no_piece_of_a_password() {
        for (text, named) in [
            ("postgres://u:secret@h/d?pgbouncer=true", "`pgbouncer`"),
            ("password='secret' hots=a", "`hots`"),
            ("postgres://u:secret", "`port`"),
            ("postgres://u:secret@secret@h/d", "%40 for @"),
            ("postgres://u:1/a?secret=secret@h/d", "%40 for @"),
            ("postgres://h/d?secret", "no value"),
            ("postgres://h/d?password=secret&secret=secret", "after the password"),
            ("password=secret secret=secret", "after the password"),
            ("password='secret'secret=secret", "after the password"),
            ("password=secret secret host=h", "after the password"),
            ("password='secret", "closing quote"),
            ("mysql://u:secret@h/d?a=b", "expected postgres://"),
        ] {
            let problem = Parameters::parse(text).err().expect(text);
            assert!(problem.contains(named) && !problem.contains("secret"), "{text}: {problem}");
        }
    }
}
