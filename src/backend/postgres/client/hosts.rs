//! Chooses among the hosts of a URL.
//!
//! The client library tries them in turn and limits only the TCP handshake, so a frozen server would
//! hide the hosts after it. Here the attempts overlap.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};

use super::ConnectError;
use crate::backend::fault::{Verdict, in_full};
use crate::lease::clock::random_bits;

/// How long a host may take before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);

pub(super) struct Hosts {
    /// One configuration per host. Never empty.
    configs: Vec<Config>,
    /// The host to try first: the last one that was chosen.
    preferred: AtomicUsize,
}

impl Hosts {
    pub(super) fn new(mut config: Config) -> Self {
        let (names, addresses) = (config.get_hosts().len(), config.get_hostaddrs().len());
        let count = names.max(addresses);
        // The client library reports lists of different lengths.
        let consistent =
            [0, count].contains(&names.min(addresses)) && [0, 1, count].contains(&config.get_ports().len());
        if count < 2 || !consistent {
            return Self { configs: vec![config], preferred: 0.into() };
        }
        if config.get_target_session_attrs() == TargetSessionAttrs::Any {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        Self { configs: (0..count).map(|index| select(&config, index)).collect(), preferred: 0.into() }
    }

    /// The store's name, without credentials.
    pub(super) fn name(&self) -> String {
        let first = &self.configs[0];
        let database = first.get_dbname().or(first.get_user()).unwrap_or_default();
        let others = if self.configs.len() > 1 { " or its alternative hosts" } else { "" };
        format!("postgres at {}/{database}{others}", address(first))
    }

    pub(super) fn has_host(&self) -> bool {
        !(self.configs[0].get_hosts().is_empty() && self.configs[0].get_hostaddrs().is_empty())
    }

    /// `host:port` of each host, separated by commas.
    pub(super) fn addresses(&self) -> String {
        self.configs.iter().map(address).collect::<Vec<_>>().join(",")
    }

    /// Returns the first connection that succeeds, or else the last error. The caller bounds the wait.
    pub(super) async fn connect<T, F>(&self, dial: impl Fn(Config) -> F) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        let count = self.configs.len();
        let first = match self.configs[0].get_load_balance_hosts() {
            LoadBalanceHosts::Random => random_bits() as usize % count,
            _ => self.preferred.load(Ordering::Relaxed),
        };
        let (mut untried, mut attempts) = (first..first + count, FuturesUnordered::new());
        loop {
            if let Some(turn) = untried.next() {
                let attempt = dial(self.configs[turn % count].clone());
                attempts.push(async move { (turn % count, attempt.await) });
            }
            let Ok(Some((index, result))) = tokio::time::timeout(HEAD_START, attempts.next()).await else {
                continue;
            };
            match result {
                Ok(connection) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(connection);
                }
                Err(error) if untried.is_empty() && attempts.is_empty() => return Err(error),
                Err(error) => {
                    let (host, cause) = (address(&self.configs[index]), in_full(&*error.source));
                    match error.verdict == Verdict::Later {
                        true => tracing::debug!(host, cause, "skipping a PostgreSQL host"),
                        false => tracing::warn!(host, cause, "skipping a PostgreSQL host"),
                    }
                }
            }
        }
    }
}

/// `host:port` of the first host.
pub(super) fn address(config: &Config) -> String {
    let host = match config.get_hosts().first() {
        Some(Host::Tcp(host)) => host.clone(),
        #[cfg(unix)]
        Some(Host::Unix(path)) => path.display().to_string(),
        None => config.get_hostaddrs().first().map_or_else(|| "localhost".to_owned(), ToString::to_string),
    };
    format!("{host}:{}", config.get_ports().first().copied().unwrap_or(5432))
}

/// Copies every setting but the other hosts, since a `Config` cannot remove one.
fn select(all: &Config, index: usize) -> Config {
    let mut one = Config::new();
    all.get_hosts().get(index).map(|host| match host {
        Host::Tcp(name) => one.host(name),
        #[cfg(unix)]
        Host::Unix(path) => one.host_path(path),
    });
    all.get_hostaddrs().get(index).map(|address| one.hostaddr(*address));
    all.get_ports().get(index).or(all.get_ports().first()).map(|port| one.port(*port));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    all.get_application_name().map(|name| one.application_name(name));
    all.get_connect_timeout().map(|limit| one.connect_timeout(*limit));
    all.get_tcp_user_timeout().map(|limit| one.tcp_user_timeout(*limit));
    all.get_keepalives_interval().map(|interval| one.keepalives_interval(interval));
    all.get_keepalives_retries().map(|retries| one.keepalives_retries(retries));
    one.keepalives(all.get_keepalives())
        .keepalives_idle(all.get_keepalives_idle())
        .ssl_mode(all.get_ssl_mode())
        .ssl_negotiation(all.get_ssl_negotiation())
        .channel_binding(all.get_channel_binding())
        .target_session_attrs(all.get_target_session_attrs())
        .load_balance_hosts(all.get_load_balance_hosts());
    one
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_keeps_all_other_settings() {
        let parse = |hosts: &str| {
            let settings = "user=u password=p dbname=d options=o application_name=a connect_timeout=1 \
                tcp_user_timeout=2 keepalives=0 keepalives_idle=3 keepalives_interval=4 keepalives_retries=5 \
                sslmode=require sslnegotiation=direct channel_binding=require \
                target_session_attrs=read-only load_balance_hosts=random";
            format!("{hosts} {settings}").parse::<Config>().unwrap()
        };
        for (all, each) in [
            ("host=a,/b port=1,2", ["host=a port=1", "host=/b port=2"]),
            ("hostaddr=127.0.0.1,::1 port=1", ["hostaddr=127.0.0.1 port=1", "hostaddr=::1 port=1"]),
        ] {
            assert_eq!(Hosts::new(parse(all)).configs, each.map(parse));
        }
    }
}
