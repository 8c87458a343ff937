//! Chooses among the hosts of a URL.
//!
//! The client library tries them in turn and limits only the TCP handshake, so a frozen server would
//! hide the hosts after it. Here the attempts overlap, with at most one for each host.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};

use super::ConnectError;
use crate::lease::clock::random_bits;
use crate::net::fault::{ErrorClass, with_causes};

/// How long a host may take before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);

/// While one host is silent, the others are tried again after this pause, since one may have been promoted.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Hosts {
    /// One configuration per host. Never empty.
    configs: Vec<Config>,
    /// The host to try first: the last one that was chosen.
    preferred: AtomicUsize,
}

impl Hosts {
    pub(super) fn new(mut configs: Vec<Config>) -> Self {
        if configs.len() > 1 && configs[0].get_target_session_attrs() == TargetSessionAttrs::Any {
            for config in &mut configs {
                config.target_session_attrs(TargetSessionAttrs::ReadWrite);
            }
        }
        Self { configs, preferred: 0.into() }
    }

    /// The store's name, without credentials.
    pub(super) fn name(&self) -> String {
        let first = &self.configs[0];
        let database = first.get_dbname().or(first.get_user()).unwrap_or_default();
        let others = if self.configs.len() > 1 { " or its alternative hosts" } else { "" };
        format!("postgres at {}/{database}{others}", address(first))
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
        let mut untried = first..first + count;
        let mut attempts = FuturesUnordered::new();
        let mut has_failed = vec![false; count];
        let attempt = |index: usize, is_retry: bool| {
            let dialing = dial(self.configs[index].clone());
            async move {
                if is_retry {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                (index, dialing.await)
            }
        };
        loop {
            if let Some(position) = untried.next() {
                attempts.push(attempt(position % count, false));
            }
            let Ok(Some((index, result))) = tokio::time::timeout(HEAD_START, attempts.next()).await else {
                continue;
            };
            match result {
                Ok(connection) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(connection);
                }
                Err(error) => {
                    has_failed[index] = true;
                    if !has_failed.contains(&false) {
                        return Err(error);
                    }
                    if error.class == ErrorClass::Transient {
                        attempts.push(attempt(index, true));
                    }
                    let host = address(&self.configs[index]);
                    let cause = with_causes(&*error.source);
                    match error.class == ErrorClass::Transient {
                        true => tracing::debug!(host, cause, "skipping a PostgreSQL host"),
                        false => tracing::warn!(host, cause, "skipping a PostgreSQL host"),
                    }
                }
            }
        }
    }
}

/// `host:port` of one host's configuration.
pub(super) fn address(config: &Config) -> String {
    let (host, port) = host_and_port(config);
    format!("{host}:{port}")
}

pub(super) fn host_and_port(config: &Config) -> (String, u16) {
    let host = match config.get_hosts().first() {
        Some(Host::Tcp(host)) => host.clone(),
        #[cfg(unix)]
        Some(Host::Unix(path)) => path.display().to_string(),
        None => String::new(),
    };
    (host, config.get_ports().first().copied().unwrap_or(5432))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_promotion_is_noticed_while_the_old_primary_is_silent() {
        let hosts = Hosts::new(["host=a port=1", "host=b port=2"].map(|text| text.parse().unwrap()).to_vec());
        let refusals = &AtomicUsize::new(0);
        let connecting = hosts.connect(|config| async move {
            match host_and_port(&config).1 {
                1 => std::future::pending().await,
                _ if refusals.fetch_add(1, Ordering::Relaxed) < 2 => {
                    Err(ConnectError::transient("a standby"))
                }
                port => Ok(port),
            }
        });
        assert_eq!(tokio::time::timeout(RETRY_PAUSE * 4, connecting).await.unwrap().unwrap(), 2);
    }
}
