//! Turns a connection string into the configuration of each host, of TLS and of the pool.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};

use super::encryption::Encryption;
use super::environment::{Settings, Variables};
use super::parameters::{Parameters, invalid, lengths_fit};
use crate::net::tls::Tls;

/// Where distributions, and then PostgreSQL's own builds, put the server's socket.
const SOCKET_FOLDERS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// Parameters that the client library reads as libpq does, with its names for them.
const FORWARDED_PARAMETERS: [(&str, &str); 11] = [
    ("user", "user"),
    ("dbname", "dbname"),
    ("options", "options"),
    ("connect_timeout", "connect_timeout"),
    ("keepalives", "keepalives"),
    ("keepalives_idle", "keepalives_idle"),
    ("keepalives_interval", "keepalives_interval"),
    ("keepalives_count", "keepalives_retries"),
    ("sslnegotiation", "sslnegotiation"),
    ("channel_binding", "channel_binding"),
    ("load_balance_hosts", "load_balance_hosts"),
];

/// Parameters that can ask for features that this client lacks, each with the values that are supported.
const RESTRICTED_PARAMETERS: [(&str, &[&str]); 10] = [
    ("gssencmode", &["disable", "prefer"]),
    ("min_protocol_version", &["3.0"]),
    ("replication", &["0", "false", "no", "off"]),
    ("require_auth", &[]),
    ("requirepeer", &[]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("sslcertmode", &["allow", "disable"]),
    ("sslcrl", &[]),
    ("sslcrldir", &[]),
];

/// A parsed connection string.
pub(super) struct Address {
    /// One configuration per host. Never empty.
    pub(super) hosts: Vec<Config>,
    pub(super) encryption: Encryption,
    /// See [`Settings::fallback_user`].
    pub(super) fallback_user: Option<String>,
    pub(super) passfile: Option<PathBuf>,
    pub(super) schema: Option<String>,
    pub(super) pool_size: Option<usize>,
    pub(super) pool_idle_timeout: Option<Duration>,
}

impl Address {
    /// Parses a connection string. The error shows no password.
    pub(super) fn read(text: &str, tls: &Tls, variables: Variables<'_>) -> Result<Self, String> {
        let settings = Settings::read(text, variables)?;
        let all = &settings.all;
        refuse_unsupported(all)?;
        let mut hosts = hosts(all, &shared_config(all)?)?;
        let encryption = match hosts.iter().all(is_socket) {
            true => Encryption::NONE,
            false => Encryption::new(&settings, tls, hosts.iter().all(is_local))?,
        };
        for config in &mut hosts {
            config.ssl_mode(if is_socket(config) { SslMode::Disable } else { encryption.mode });
        }
        let schema = all.get("schema");
        // The server would shorten a longer name, so that two names could mean one schema.
        if all.has("schema") && schema.is_none_or(|name| name.len() > 63 || name.contains('\0')) {
            return Err("schema must be a name of 1 to 63 bytes".to_owned());
        }
        let passfile = all.get("passfile").map(PathBuf::from);
        let idle = number::<std::num::NonZeroU32>(all, "pool_idle_timeout")?;
        Ok(Self {
            hosts,
            encryption,
            fallback_user: settings.fallback_user.clone(),
            passfile: passfile.or_else(|| Some(settings.home.as_ref()?.join(".pgpass"))),
            schema: schema.map(str::to_owned),
            pool_size: number(all, "pool_size")?,
            pool_idle_timeout: idle.map(|seconds| Duration::from_secs(seconds.get().into())),
        })
    }
}

fn refuse_unsupported(all: &Parameters) -> Result<(), String> {
    for (name, accepted) in RESTRICTED_PARAMETERS {
        if all.get(name).is_some_and(|value| !accepted.iter().any(|it| it.eq_ignore_ascii_case(value))) {
            return Err(match accepted {
                [] => format!("the libpq parameter {name} is not supported; remove it"),
                _ => format!("the libpq parameter {name} is supported only as {}", accepted.join(" or ")),
            });
        }
    }
    Ok(())
}

/// The part of the configuration that all hosts share.
fn shared_config(all: &Parameters) -> Result<Config, String> {
    let mut pairs = String::new();
    let mut config = Config::new();
    for (name, library_name) in FORWARDED_PARAMETERS {
        let Some(value) = all.get(name) else { continue };
        pairs += &format!("{library_name}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
        config = pairs.parse().map_err(|_| invalid(name))?;
    }
    all.bytes("password").map(|password| config.password(password));
    let application = all.get("application_name").or(all.get("fallback_application_name"));
    config.application_name(application.unwrap_or("redfence"));
    match number::<i64>(all, "tcp_user_timeout")?.unwrap_or(0) {
        ..=0 => &mut config,
        // libpq counts milliseconds. Small values are seconds, for URLs written for release 0.3.0.
        seconds @ ..1000 => config.tcp_user_timeout(Duration::from_secs(seconds.cast_unsigned())),
        millis => config.tcp_user_timeout(Duration::from_millis(millis.cast_unsigned())),
    };
    config.target_session_attrs(match all.get("target_session_attrs") {
        None | Some("any" | "prefer-standby") => TargetSessionAttrs::Any,
        Some("read-write" | "primary") => TargetSessionAttrs::ReadWrite,
        Some("read-only" | "standby") => TargetSessionAttrs::ReadOnly,
        Some(_) => return Err(invalid("target_session_attrs")),
    });
    Ok(config)
}

fn hosts(all: &Parameters, shared_config: &Config) -> Result<Vec<Config>, String> {
    let names = all.list("host");
    let addresses = all.list("hostaddr");
    let ports = all.list("port");
    let count = names.len().max(addresses.len()).max(1);
    if !lengths_fit([names.len(), addresses.len(), ports.len()]) {
        return Err("the lists of host, hostaddr and port have different lengths".to_owned());
    }
    let host = |index: usize| {
        let mut config = shared_config.clone();
        let [name, address, port] =
            [names.get(index), addresses.get(index), ports.get(index).or(ports.first())]
                .map(|element| element.copied().filter(|element| !element.is_empty()));
        if let Some(address) = address {
            config.hostaddr(address.parse().map_err(|_| invalid("hostaddr"))?);
        }
        // Reject what looks like a connection string, because messages show the host and could reveal a
        // password.
        if name.is_some_and(|name| !name.starts_with('/') && name.contains(['@', '='])) {
            return Err(invalid("host"));
        }
        config.host(name.or(address).unwrap_or_else(|| default_host()));
        config.port(port.map_or(Ok(5432), |port| port.trim().parse()).map_err(|_| invalid("port"))?);
        Ok(config)
    };
    if all.get("dbname").is_some_and(|name| name.contains("://") || name.contains("password=")) {
        return Err("dbname must be the name of a database, and not a connection string".to_owned());
    }
    (0..count).map(host).collect()
}

fn number<T: std::str::FromStr>(all: &Parameters, name: &str) -> Result<Option<T>, String> {
    all.get(name).map(|text| text.parse().map_err(|_| invalid(name))).transpose()
}

/// The host of a connection string that names none.
pub(super) fn default_host() -> &'static str {
    SOCKET_FOLDERS.into_iter().find(|folder| cfg!(unix) && Path::new(folder).is_dir()).unwrap_or("localhost")
}

pub(super) fn is_socket(config: &Config) -> bool {
    config.get_hostaddrs().is_empty() && !matches!(config.get_hosts(), [Host::Tcp(_)])
}

fn is_local(config: &Config) -> bool {
    let is_remote =
        |name: &str| name != "localhost" && !name.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    !matches!(config.get_hosts(), [Host::Tcp(name)] if is_remote(name))
        && config.get_hostaddrs().iter().all(IpAddr::is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::tls::Verify;

    fn read(text: &str, variables: &[(&str, &str)]) -> Result<Address, String> {
        let variable = |name: &str| {
            let mut all = variables.iter().chain(&[("HOME", "/nonexistent")]);
            all.find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        Address::read(text, &Tls::default(), &variable)
    }

    fn verification(text: &str, variables: &[(&str, &str)]) -> Option<Verify> {
        match read(text, variables) {
            Ok(address) => address.encryption.first.map(|(_, verify)| verify),
            Err(problem) if problem.contains("no trusted CA") => Some(Verify::Host),
            Err(problem) => panic!("{text}: {problem}"),
        }
    }

    #[test]
    fn plain_text_stays_on_this_machine_unless_it_is_asked_for() {
        for url in [
            "postgres://u:p@localhost/x",
            "postgres://u:p@127.0.0.1:1/x?sslmode=prefer",
            "postgresql://u@[::1]/x",
            "postgres://u@%2Frun%2Fpostgresql/x?sslmode=require",
            "postgres://u:p@db.example/x?sslmode=disable",
        ] {
            assert_eq!(verification(url, &[]), None, "{url}");
        }
        assert_eq!(verification("host=db.example", &[("PGSSLMODE", "disable")]), None);
    }

    #[test]
    fn only_the_url_itself_turns_verification_off() {
        for url in [
            "postgres://u:p@db.example/x",
            "postgres://u:p@db.example/x?sslmode=require",
            "postgres://u:p@10.0.0.1/x?sslmode=prefer",
            "postgres://u:p@localhost,db.example/x?application_name=a&sslmode=allow",
            "postgres://u:p@localhost/x?sslmode=require",
            "postgres://u:p@localhost/x?sslrootcert=system",
            "postgres://u:p@localhost/x?sslmode=verify-full&options=-csearch_path%3Da",
        ] {
            for mode in ["disable", "allow", "prefer", "require", "no-verify"] {
                let variables = [("PGSSLMODE", mode), ("PGSSLROOTCERT", "/nonexistent")];
                assert_eq!(verification(url, &variables), Some(Verify::Host), "{url} with {mode}");
            }
        }
        assert_eq!(verification("postgres://db.example?sslmode=no-verify", &[]), Some(Verify::Nothing));
    }

    #[test]
    fn the_variable_disable_allows_plain_text_unless_the_url_asks_for_tls() {
        for (query, variable, expected) in [
            ("", "disable", SslMode::Prefer),
            ("", "prefer", SslMode::Require),
            ("sslmode=prefer", "disable", SslMode::Require),
            ("sslrootcert=system", "disable", SslMode::Require),
            ("sslnegotiation=direct", "disable", SslMode::Require),
            ("channel_binding=require", "disable", SslMode::Require),
        ] {
            match read(&format!("postgres://db.example?{query}"), &[("PGSSLMODE", variable)]) {
                Ok(address) => assert_eq!(address.hosts[0].get_ssl_mode(), expected, "{query} {variable}"),
                Err(problem) => assert!(expected == SslMode::Require && problem.contains("no trusted CA")),
            }
        }
    }

    #[test]
    fn the_variable_require_verifies_except_for_a_url_that_names_this_machine() {
        for (text, expected) in [
            ("host=localhost", Verify::Host),
            ("postgres:///x", Verify::Host),
            ("postgres://db.example/x", Verify::Host),
            ("postgres://localhost/x", Verify::Nothing),
        ] {
            let variables = [("PGSSLMODE", "require"), ("PGHOST", "localhost")];
            assert_eq!(verification(text, &variables), Some(expected), "{text}");
        }
    }

    #[test]
    fn each_host_has_all_other_settings() {
        let hosts = |text: &str| read(text, &[]).map(|address| address.hosts).unwrap();
        let rest = "user=u password=p dbname=d keepalives_count=5 tcp_user_timeout=1500 sslmode=disable";
        let each =
            ["host=a port=1", "host=/b port=5432"].map(|host| hosts(&format!("{host} {rest}")).remove(0));
        assert_eq!(hosts(&format!("host=a,/b port=1, {rest}")), each);
        assert_eq!(each[0].get_tcp_user_timeout(), Some(&Duration::from_millis(1500)));
        assert_eq!(hosts("postgres:///d"), hosts(&format!("host={} dbname=d", default_host())));
    }

    #[test]
    fn a_wrong_value_is_named_and_not_shown() {
        let names = "port hostaddr sslmode connect_timeout keepalives_count target_session_attrs gssencmode \
                     sslcrl pool_size pool_idle_timeout";
        for name in names.split_whitespace() {
            let problem = read(&format!("host=h {name}=secret"), &[]).err().expect(name);
            assert!(problem.contains(name) && !problem.contains("secret"), "{problem}");
        }
        for text in ["host=postgres://u:secret@h", "dbname=postgres://u:secret@h", "host= password=secret"] {
            assert!(read(text, &[]).is_err_and(|problem| !problem.contains("secret")), "{text}");
        }
    }
}
