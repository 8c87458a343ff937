//! The URL of a Redis server, a Sentinel group or a cluster. No error quotes any part of it.

use std::collections::BTreeMap;

use redis::{ConnectionInfo, RedisConnectionInfo};

use crate::lease::Topology;
use crate::net::address::{ENDS_CREDENTIALS, check_credentials, redis_url};
use crate::proto::connection::replication::Wait;

const SENTINEL_PORT: u16 = 26379;
const SENTINEL_FORM: &str = "write redis+sentinel://[USER:PASSWORD@]HOST:PORT,HOST:PORT/NAME[/DB]";

/// A parsed URL. It has no `Debug`, because it holds passwords.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) topology: Topology,
    /// The addresses in the URL, at least one. Each has the settings for the primary.
    pub(crate) seeds: Vec<ConnectionInfo>,
    /// The name under which the Sentinels monitor the primary.
    pub(super) service: String,
    /// The credentials for the Sentinels, if the URL has separate ones.
    pub(super) sentinel_login: Option<RedisConnectionInfo>,
    pub(crate) wait: Wait,
    /// Whether the server is used even with settings under which it forgets data (`R33`).
    pub(crate) trusts_settings: bool,
}

impl Target {
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let Some((topology, scheme, rest)) = group_of(url) else { return Self::standalone(url) };
        check_credentials(url, ENDS_CREDENTIALS)?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        let (service, db) = match topology {
            Topology::Sentinel => path.split_once('/').unwrap_or((path, "")),
            _ if matches!(path, "" | "0") => ("", ""),
            _ => return Err("Redis Cluster has only database 0".to_owned()),
        };
        if topology == Topology::Sentinel && service.is_empty() {
            return Err(format!("the name of the monitored primary is missing: {SENTINEL_FORM}"));
        }
        if url.contains('#') {
            return Err("a Sentinel or Cluster URL takes no #fragment".to_owned());
        }
        let seed = |host: &str| {
            let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
            match topology == Topology::Sentinel && !has_port && !host.is_empty() {
                true => redis_url(&format!("{scheme}://{login}{host}:{SENTINEL_PORT}/{db}")),
                false => redis_url(&format!("{scheme}://{login}{host}/{db}")),
            }
        };
        let seeds = hosts.split(',').map(str::trim).map(seed).collect::<Result<Vec<_>, _>>()?;
        if (1..seeds.len()).any(|at| seeds[..at].iter().any(|earlier| earlier.addr() == seeds[at].addr())) {
            return Err("a host is given twice".to_owned());
        }
        let mut options = options(query);
        let wait = options.remove("wait").map_or(Ok(Wait::All), |text| wait(&text))?;
        let trusts_settings = trusts_settings(&mut options)?;
        let sentinel_login =
            if topology == Topology::Sentinel { sentinel_login(&mut options)? } else { None };
        if !options.is_empty() {
            return Err(
                "unknown option: use wait or trust_settings, and for Sentinel also sentinel_username and sentinel_password"
                    .into(),
            );
        }
        Ok(Self { topology, seeds, service: service.to_owned(), sentinel_login, wait, trusts_settings })
    }

    fn standalone(url: &str) -> Result<Self, String> {
        let target = Self::of(&redis_url(url)?)?;
        let query = url.split('#').next().and_then(|url| url.split_once('?')).map_or("", |(_, query)| query);
        let mut options = options(query);
        let trusts_settings = trusts_settings(&mut options)?;
        match options.get("wait").map_or(Ok(Wait::Replicas(0)), |text| wait(text))? {
            Wait::All => {
                Err("wait=all needs a Sentinel or Cluster URL; give a number of replicas".to_owned())
            }
            wait => Ok(Self { wait, trusts_settings, ..target }),
        }
    }

    /// A single server.
    pub(crate) fn of(info: &ConnectionInfo) -> Result<Self, String> {
        // The `redis` crate does not expose these settings, and ignoring them would change what is trusted.
        if matches!(info.addr(), redis::ConnectionAddr::TcpTls { tls_params: Some(_), .. }) {
            return Err(
                "its TLS settings cannot be used: pass certificates to tls_authority and tls_identity".into(),
            );
        }
        let seeds = vec![info.clone()];
        let wait = Wait::Replicas(0);
        Ok(Self {
            topology: Topology::Standalone,
            seeds,
            service: String::new(),
            sentinel_login: None,
            wait,
            trusts_settings: false,
        })
    }

    /// The first address, with the settings for the primary.
    pub(crate) fn first(&self) -> &ConnectionInfo {
        &self.seeds[0]
    }

    /// Whether the URL asks for TLS.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn encrypts(&self) -> Result<bool, String> {
        match self.first().addr() {
            redis::ConnectionAddr::TcpTls { insecure: true, .. } => {
                Err("certificate verification cannot be disabled: remove #insecure".to_owned())
            }
            address => Ok(matches!(address, redis::ConnectionAddr::TcpTls { .. })),
        }
    }

    /// The node's name in messages, whichever server is the primary. It has no credentials and no comma.
    pub(crate) fn address(&self) -> String {
        match self.topology {
            Topology::Sentinel => format!("{}/{}", self.first().addr(), self.service),
            _ => self.first().addr().to_string(),
        }
    }

    /// Whether the user expects failovers, so that a demoted or redirecting server is no mistake.
    pub(crate) fn fails_over(&self) -> bool {
        self.topology != Topology::Standalone || self.wait != Wait::Replicas(0)
    }
}

/// Rejoins the hosts of Sentinel and Cluster URLs in a list that was split at every comma, so that each entry
/// is one node. [`LockBuilder::nodes`](crate::LockBuilder::nodes) does this itself.
pub fn regroup_urls(entries: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for entry in entries {
        let entry = entry.as_ref().trim();
        let takes_hosts =
            |url: &&mut String| group_of(url).is_some_and(|(.., rest)| !rest.contains(['/', '?']));
        match urls.last_mut().filter(takes_hosts) {
            Some(url) if !entry.contains("://") => *url = format!("{url},{entry}"),
            _ => urls.push(entry.to_owned()),
        }
    }
    urls
}

/// The kind of group, the scheme of its members, and what follows `://`.
fn group_of(url: &str) -> Option<(Topology, String, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let (member, kind) = scheme.split_once('+')?;
    let topology = match kind {
        "sentinel" => Topology::Sentinel,
        "cluster" => Topology::Cluster,
        _ => return None,
    };
    ["redis", "rediss", "valkey", "valkeys"].contains(&member).then(|| (topology, member.to_owned(), rest))
}

fn options(query: &str) -> BTreeMap<String, String> {
    // In a password, a plus sign stands for itself.
    let url = redis::parse_redis_url(&format!("redis://host?{}", query.replace('+', "%2B")));
    url.map(|url| url.query_pairs().into_owned().collect()).unwrap_or_default()
}

fn wait(text: &str) -> Result<Wait, String> {
    match text {
        "all" => Ok(Wait::All),
        count => {
            count.parse().map(Wait::Replicas).or(Err("wait must be all or a number of replicas".to_owned()))
        }
    }
}

fn trusts_settings(options: &mut BTreeMap<String, String>) -> Result<bool, String> {
    match options.remove("trust_settings").as_deref() {
        Some("yes") => Ok(true),
        Some("no") | None => Ok(false),
        Some(_) => Err("trust_settings must be yes or no".to_owned()),
    }
}

fn sentinel_login(options: &mut BTreeMap<String, String>) -> Result<Option<RedisConnectionInfo>, String> {
    let login = |password| RedisConnectionInfo::default().set_password(password);
    match (options.remove("sentinel_username"), options.remove("sentinel_password")) {
        (Some(_), None) => Err("sentinel_username needs sentinel_password".to_owned()),
        (Some(user), Some(password)) => Ok(Some(login(password).set_username(user))),
        (None, password) => Ok(password.map(login)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(target: &Target) -> Vec<String> {
        target.seeds.iter().map(|seed| seed.addr().to_string()).collect()
    }

    #[test]
    fn a_sentinel_url_has_hosts_a_name_a_database_and_two_logins() {
        let url = "redis+sentinel://app:p%40@a, b:1/main/2?sentinel_password=s+%26&wait=1";
        let target = Target::parse(url).unwrap();
        assert_eq!(hosts(&target), ["a:26379", "b:1"]);
        assert_eq!((target.address().as_str(), target.wait), ("a:26379/main", Wait::Replicas(1)));
        let settings = target.first().redis_settings();
        assert_eq!((settings.username(), settings.password(), settings.db()), (Some("app"), Some("p@"), 2));
        assert_eq!(target.sentinel_login.unwrap().password(), Some("s+&"));
    }

    #[test]
    fn groups_wait_for_all_replicas_and_single_servers_for_none() {
        let cluster = Target::parse("REDIS+CLUSTER://a,b:7000").unwrap();
        assert_eq!((cluster.topology, cluster.wait), (Topology::Cluster, Wait::All));
        assert_eq!(hosts(&cluster), ["a:6379", "b:7000"]);
        assert!(!Target::parse("redis://a").unwrap().fails_over());
        assert_eq!(Target::parse("redis://a/1?wait=2").unwrap().wait, Wait::Replicas(2));
    }

    #[test]
    fn errors_name_the_mistake_and_quote_nothing() {
        for (url, part) in [
            ("redis+sentinel://:secret@a:1", "name of the monitored primary"),
            ("redis+sentinel://a/m?secret=secret", "unknown option"),
            ("redis+sentinel://a/m?sentinel_username=secret", "needs sentinel_password"),
            ("redis+sentinel://a,a:26379/m", "twice"),
            ("redis+sentinel://:sec/secret@a/m", "percent-encoded"),
            ("redis+cluster://a/secret", "database 0"),
            ("redis+cluster://a?wait=secret", "wait must be"),
            ("redis://a?trust_settings=secret", "must be yes or no"),
            ("redis+cluster://a#secret", "fragment"),
            ("redis+cluster://a,,b", ""),
            ("redis+cluster://u:secret", ""),
            ("redis://:secret@a?wait=all", "needs a Sentinel or Cluster URL"),
        ] {
            let error = Target::parse(url).err().expect(url);
            assert!(error.contains(part) && !error.contains("secret"), "{url}: {error}");
        }
    }

    #[test]
    fn a_list_that_was_split_at_commas_is_regrouped() {
        let list = "redis+sentinel://a:1, b:1/m,c:1,redis+cluster://d:1,e:1,redis://f";
        let expected = ["redis+sentinel://a:1,b:1/m", "c:1", "redis+cluster://d:1,e:1", "redis://f"];
        assert_eq!(regroup_urls(list.split(',')), expected);
    }
}
