//! Checks the hosts of a URL that libpq would not use.
//!
//! In libpq, `postgres://a/db?host=b` and `?host=a&host=b` mean only `b`. In `tokio-postgres` and in redfence
//! up to 0.4.0, they mean `a` and then `b`. If both are primaries, either choice would grant locks that other
//! clients hold, so the connection is refused.

use std::time::Duration;

use tokio_postgres::Config;

use super::ConnectError;
use super::address::is_socket;
use super::hosts::{Hosts, address};
use super::parameters::Parameters;
use crate::net::fault::{ErrorClass, with_causes};
use crate::sync::Mutex;

/// How long a silent host, which may be a failed standby, delays the first connection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

const ADVICE: &str = "remove one of them from the URL, or separate the hosts of one cluster with commas";

pub(super) struct OverriddenHosts {
    /// The hosts that libpq uses. Empty if it uses all.
    libpq_hosts: Vec<Config>,
    /// The primary that last passed the check.
    accepted: Mutex<Option<String>>,
}

impl OverriddenHosts {
    /// `hosts` were read from `url`.
    pub(super) fn new(url: &str, hosts: &[Config]) -> Self {
        let count = Parameters::parse(url).map_or(0, |parameters| parameters.overridden);
        let libpq_hosts =
            if count > 0 { hosts.get(count..).unwrap_or_default().to_vec() } else { Vec::new() };
        Self { libpq_hosts, accepted: Mutex::default() }
    }

    /// [`Hosts::connect`] with the check. `primary` identifies a connection's server, unless it is read-only.
    pub(super) async fn connect<T, F>(
        &self,
        hosts: &Hosts,
        dial: impl Fn(Config) -> F,
        primary: fn(&T) -> Option<String>,
    ) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        let connecting = hosts.connect(|config| {
            let overridden = self.contains(&config).then(|| address(&config));
            let dialing = dial(config);
            async move { Ok((dialing.await?, overridden)) }
        });
        let (connection, overridden) = connecting.await?;
        let accepted = || self.accepted.lock();
        let ours = primary(&connection);
        let Some(host) = overridden else { return Ok(connection) };
        // Only a primary can grant locks, and one that has passed the check need not repeat it.
        if ours.is_none() || *accepted() == ours {
            return Ok(connection);
        }
        let libpq_hosts = Hosts::new(self.libpq_hosts.clone());
        let problem = format!("the URL leads to {host}, but psql would use {}", libpq_hosts.addresses());
        // Require an answer if libpq would use only Unix sockets. A silent socket is not a failed standby,
        // but may belong to a proxy that is still starting.
        let must_answer = self.libpq_hosts.iter().all(is_socket);
        let limit = if must_answer { Duration::MAX } else { CHECK_TIMEOUT };
        match tokio::time::timeout(limit, libpq_hosts.connect(&dial)).await {
            Ok(Ok(theirs)) if primary(&theirs) == ours => {}
            Ok(Ok(theirs)) if primary(&theirs).is_some() => {
                return Err(ConnectError::permanent(format!("{problem}, which is another server; {ADVICE}")));
            }
            Ok(Err(error)) if must_answer && error.class == ErrorClass::Transient => {
                let cause = with_causes(&*error.source);
                return Err(ConnectError::transient(format!("{problem} ({cause}); {ADVICE}")));
            }
            _ => tracing::warn!("{problem}; {ADVICE}"),
        }
        *accepted() = ours;
        Ok(connection)
    }

    fn contains(&self, host: &Config) -> bool {
        let is_same = |libpq_hosts: &Config| {
            address(libpq_hosts) == address(host) && libpq_hosts.get_hostaddrs() == host.get_hostaddrs()
        };
        !self.libpq_hosts.is_empty() && !self.libpq_hosts.iter().any(is_same)
    }
}

#[cfg(test)]
mod tests {
    use super::super::address::Address;
    use super::*;

    /// The first letter of a host's name identifies its server, unless the name describes a state.
    async fn dial(config: Config) -> Result<Option<String>, ConnectError> {
        let address = address(&config);
        match address.trim_start_matches('/').split_once(':').unwrap() {
            ("down", _) => Err(ConnectError::transient("refused")),
            ("silent", _) => std::future::pending().await,
            ("standby", _) => Ok(None),
            (name, _) => Ok(Some(name[..1].to_owned())),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_overridden_host_is_refused_if_libpq_would_reach_another_primary() {
        for (url, expected) in [
            ("a?host=/b", Err(ErrorClass::Permanent)),
            ("a:1?host=b&port=2", Err(ErrorClass::Permanent)),
            ("?host=a&host=down,b", Err(ErrorClass::Permanent)),
            ("?host=a,b&port=1&port=2", Err(ErrorClass::Permanent)),
            ("?hostaddr=127.0.0.1&hostaddr=2001:db8::1", Err(ErrorClass::Permanent)),
            #[cfg(unix)]
            ("a?host=/down", Err(ErrorClass::Transient)),
            ("down?host=/b", Ok("b")),
            ("a?host=/alias", Ok("a")),
            ("?host=a&host=standby", Ok("a")),
            ("?host=a&host=down", Ok("a")),
            ("?host=a&host=silent", Ok("a")),
            ("a,b?port=1", Ok("a")),
        ] {
            let url = format!("postgres://{url}&sslmode=disable");
            let hosts = Address::read(&url, &Default::default(), &|_| None).unwrap().hosts;
            let overridden = OverriddenHosts::new(&url, &hosts);
            let reached = overridden.connect(&Hosts::new(hosts), dial, Clone::clone).await;
            assert_eq!(
                reached.map(Option::unwrap).map_err(|error| error.class),
                expected.map(str::to_owned),
                "{url}"
            );
        }
    }
}
