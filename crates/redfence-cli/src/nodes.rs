//! Builds a lock client from `--nodes` or `--backend`.

use std::time::Duration;

use redfence::lock::error::ConfigError;
use redfence::lock::report::NodeError;
use redfence::lock::{LockBuilder, regroup_urls};
use redfence::node::EmbeddedCluster;
use redfence::{DistributedLock, NodeId};
use redfence_proto::values::tally::MAX_NODES;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{parse, redact, remedy};

/// The prefix of `--nodes` for nodes inside this process.
const EMBEDDED: &str = "embedded:";

/// The value of `--nodes`, parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Nodes {
    /// Servers, by URL.
    Urls(Vec<String>),
    /// This many nodes inside this process.
    Embedded(usize),
}

impl Nodes {
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        if let Some(count) = text.trim().to_ascii_lowercase().strip_prefix(EMBEDDED) {
            let invalid = || {
                let count = redact::argument(count);
                let what = format!("--nodes {EMBEDDED}{count}: {count:?} is not a number of nodes");
                Failure::new(Exit::Configuration, what).next("use embedded:3 or embedded:5")
            };
            return count.trim().parse().map(Self::Embedded).map_err(|_| invalid());
        }
        if parse::postgres_url(text).is_some() {
            let failure = Failure::new(Exit::Configuration, "--nodes takes Redis URLs");
            return Err(failure.next("pass a postgres:// URL as --backend, or in REDFENCE_BACKEND"));
        }
        let url =
            |entry: String| if parse::is_host_and_port(&entry) { format!("redis://{entry}") } else { entry };
        let urls: Vec<_> = regroup_urls(parse::addresses(text)).into_iter().map(url).collect();
        match urls.iter().all(String::is_empty) {
            true => Err(ConfigError::NoNodes.into()),
            false => Ok(Self::Urls(urls)),
        }
    }

    /// The value of `--nodes`, or else `default`.
    pub(crate) fn configured_or(global: &GlobalArgs, default: Self) -> Result<Self, Failure> {
        global
            .nodes
            .as_deref()
            .map_or(Ok(default), Self::parse)
            .map_err(|failure| with_config_location(failure, global, &["nodes"]))
    }
}

/// Returns the URLs of the configured nodes, by default of five embedded ones. Embedded nodes stop when the
/// returned cluster is dropped.
pub(crate) async fn urls_or_embedded(
    global: &GlobalArgs,
) -> Result<(Vec<String>, Option<EmbeddedCluster>), Failure> {
    if global.backend.is_some() {
        let next = "omit it, and unset REDFENCE_BACKEND; run, acquire, extend, release, status, agents and the strategies \
                    etcd and zookeeper support it";
        return Err(Failure::new(Exit::Usage, "this command does not support --backend").next(next));
    }
    match Nodes::configured_or(global, Nodes::Embedded(5))? {
        Nodes::Urls(urls)
            if !global.namespace.is_empty() || urls.iter().any(|url| split_group_url(url).is_some()) =>
        {
            let what = "the demos do not support --namespace, Sentinel or Cluster";
            Err(Failure::new(Exit::Usage, what).next("pass --nodes embedded:5, or independent Redis servers"))
        }
        Nodes::Urls(urls) if global.no_upgrade_nodes => {
            // The demos build their own locks, which convert any node that they reach.
            require_current_format(global, &client(global)?).await?;
            Ok((urls, None))
        }
        Nodes::Urls(urls) => Ok((urls, None)),
        Nodes::Embedded(count) => {
            check_count(count)?;
            let cluster = EmbeddedCluster::start(count).await.map_err(|error| {
                let what = format!("cannot start {count} nodes on ports of 127.0.0.1: {error}");
                Failure::new(Exit::NoQuorum, what).next("start servers, and pass their URLs with --nodes")
            })?;
            Ok((cluster.urls(), Some(cluster)))
        }
    }
}

fn check_count(count: usize) -> Result<(), ConfigError> {
    match count {
        0 => Err(ConfigError::NoNodes),
        1..=MAX_NODES => Ok(()),
        given => Err(ConfigError::TooManyNodes { given, max: MAX_NODES }),
    }
}

/// For `--no-upgrade-nodes`: fails unless every node responds and needs no conversion.
pub(crate) async fn require_current_format(
    global: &GlobalArgs,
    locks: &DistributedLock,
) -> Result<(), Failure> {
    for node in &locks.inspect("redfence-start").await? {
        let failure = match &node.answer {
            Ok(inspection) if !inspection.older_format => continue,
            Err(NodeError::NotALock(_)) => continue,
            Ok(_) => {
                let what = "the nodes were written by an older release, and --no-upgrade-nodes forbids converting them";
                Failure::new(Exit::Configuration, what).next(remedy::ALLOW_UPGRADE)
            }
            Err(error) => {
                let what = format!("cannot tell whether {} would be converted: {error}", node.address);
                Failure::new(Exit::NoQuorum, what)
                    .next("start or repair that node, or omit --no-upgrade-nodes")
            }
        };
        return Err(with_config_location(failure, global, &["no-upgrade-nodes"]));
    }
    Ok(())
}

/// The URLs of the user's nodes.
pub(crate) fn urls(global: &GlobalArgs) -> Result<Vec<String>, Failure> {
    match Nodes::configured_or(global, Nodes::Urls(Vec::new()))? {
        Nodes::Urls(urls) => Ok(urls),
        Nodes::Embedded(_) => {
            let what = "embedded nodes end with this command, and their locks with them";
            let next =
                "start nodes that outlive it (redfence node --port 7001), and pass their URLs with --nodes";
            Err(Failure::new(Exit::Configuration, what).next(next))
        }
    }
}

/// Builds a client for the configured nodes or back end.
pub(crate) fn client(global: &GlobalArgs) -> Result<DistributedLock, Failure> {
    client_with(global, |builder| builder)
}

/// Like [`client`], with additional builder settings.
pub(crate) fn client_with(
    global: &GlobalArgs,
    settings: impl FnOnce(LockBuilder) -> LockBuilder,
) -> Result<DistributedLock, Failure> {
    let mut builder = DistributedLock::builder()
        .mode(global.mode().into())
        .prefix(global.prefix.clone())
        .namespace(global.namespace.clone())
        .node_timeout(global.node_timeout)
        .max_rejoin_wait(global.max_rejoin_wait)
        .restart_after_total_loss(global.restart_after_total_loss)
        .allow_weak_quorum(global.allow_weak_quorum);
    if global.no_upgrade_nodes {
        builder = builder.upgrade_nodes(false);
    }
    if let Some(provider) = global.node_credentials()? {
        builder = builder.credentials(provider);
    }
    if let Some(file) = &global.node_ca {
        builder = builder.tls_authority_file(file);
    }
    if let Some((certificate, key)) = global.node_identity()? {
        builder = builder.tls_identity_files(certificate, key);
    }
    let builder = match &global.backend {
        // The builder rejects `--nodes` together with `--backend`, so neither silently overrides the other.
        Some(backend) => with_backend(builder.nodes(global.nodes.as_deref()), backend)
            .map_err(|failure| with_config_location(failure, global, &["backend"]))?,
        None => builder.nodes(urls(global)?),
    };
    settings(builder).build().map_err(|error| {
        let mut files = global.node_ca.iter().chain(&global.node_certificate).chain(&global.node_key);
        let keys: &[_] = match error {
            // The builder reports an invalid certificate file as a fault of the first node that needs it.
            ConfigError::BadNode { reason, .. } | ConfigError::BadEndpoint { reason, .. }
                if files.any(|file| reason.starts_with(&*file.to_string_lossy())) =>
            {
                return Failure::new(Exit::Configuration, reason)
                    .next("check --node-ca, --node-certificate and --node-key");
            }
            ConfigError::WeakQuorum { nodes: 1, .. } => {
                return with_config_location(Failure::from(error).next(remedy::ONE_NODE), global, &["nodes"]);
            }
            ConfigError::OutOfRange { .. } => &["node-timeout", "max-rejoin-wait"],
            ConfigError::Namespace { .. } => &["namespace", "prefix"],
            ConfigError::PlainNode { .. } => &["nodes", "node-ca", "node-certificate"],
            ConfigError::Ttl(_) | ConfigError::NoValidity { .. } | ConfigError::ExtendTooRare { .. } => &[],
            _ => &["nodes", "backend"],
        };
        with_config_location(error.into(), global, keys)
    })
}

/// Adds a note with the file and line of each of these keys that the configuration file sets.
fn with_config_location(failure: Failure, global: &GlobalArgs, keys: &[&str]) -> Failure {
    let locations = global.from_file.iter().filter(|(key, _)| keys.contains(key));
    locations.fold(failure, |failure, (key, location)| failure.note(format!("{key} is set in {location}")))
}

/// The scheme of the members of a Sentinel or Cluster URL, and what follows `://`.
pub(crate) fn split_group_url(url: &str) -> Option<(String, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    Some((scheme.strip_suffix("+sentinel").or_else(|| scheme.strip_suffix("+cluster"))?.to_owned(), rest))
}

/// Builds a server's client for the configured nodes, or for this many embedded ones. Also returns whether the
/// nodes are embedded.
#[cfg(any(feature = "serve", feature = "mcp"))]
pub(crate) async fn client_or_embedded(
    global: &GlobalArgs,
    embedded: Option<usize>,
    clock: &std::sync::Arc<dyn redfence::lock::clock::Clock>,
) -> Result<(DistributedLock, bool), Failure> {
    use std::sync::Arc;
    require_fencing(global)?;
    let mut global = global.clone();
    if let Some(count) = embedded {
        global.nodes = Some(format!("{EMBEDDED}{count}"));
        global.backend = None;
    }
    // The builder rejects nodes together with a back end.
    if let (Some(Ok(Nodes::Embedded(count))), None) =
        (global.nodes.as_deref().map(Nodes::parse), &global.backend)
    {
        check_count(count)?;
        let nodes = Arc::new(crate::embedded::EmbeddedNodes::new(count));
        global = GlobalArgs { nodes: Some(nodes.urls().join(",")), ..global.without_node_files() };
        global.from_file.remove("nodes");
        let locks = client_with(&global, |builder| builder.clock(Arc::clone(clock)).connector(nodes))?;
        return Ok((locks, true));
    }
    let locks = client_with(&global, |builder| builder.clock(Arc::clone(clock)))?;
    let monitored = locks.clone();
    tokio::spawn(async move { monitored.monitor().await });
    Ok((locks, false))
}

#[cfg(any(feature = "serve", feature = "mcp"))]
pub(crate) fn require_fencing(global: &GlobalArgs) -> Result<(), Failure> {
    if global.mode() == crate::global::ModeArg::Classic {
        let next = "use --mode fenced: the shared memory requires fencing tokens";
        return Err(Failure::new(Exit::Usage, "this command does not support --mode classic").next(next));
    }
    Ok(())
}

/// Fails if too many Redis nodes are of a kind that cannot serve locks. Nodes that are down, slow or reject
/// the credentials do not prevent the start.
#[cfg(any(feature = "serve", feature = "mcp"))]
pub(crate) async fn refuse_unsupported(global: &GlobalArgs, locks: &DistributedLock) -> Result<(), Failure> {
    use redfence::lock::report::NodeError::{ClusterShard, Unsupported};
    if locks.backend_name() != "redlock" {
        return Ok(());
    }
    let inspecting = tokio::time::timeout(Duration::from_secs(2), locks.inspect("redfence-start"));
    let Ok(Ok(inspections)) = inspecting.await else { return Ok(()) };
    let refusals = inspections.iter().filter_map(|node| match &node.answer {
        Err(error @ (Unsupported(_) | ClusterShard(_))) => Some(format!("{}: {error}", node.address)),
        _ => None,
    });
    let refusals: Vec<_> = refusals.collect();
    match locks.quorum().is_blocked_by(refusals.len()) {
        true => Err(with_config_location(
            Failure::new(Exit::Configuration, refusals.join("; ")),
            global,
            &["nodes"],
        )),
        false => Ok(()),
    }
}

/// The configured nodes that have these addresses or URLs.
pub(crate) fn by_addresses(
    locks: &DistributedLock,
    names: &[String],
) -> Result<redfence::lock::Nodes, Failure> {
    let addresses = locks.addresses();
    let find = |name: &String| {
        let url = redis::IntoConnectionInfo::into_connection_info(name.trim());
        let address = url.map_or_else(|_| name.trim().to_owned(), |url| url.addr().to_string());
        // The name is not repeated, because it may contain a password.
        addresses.iter().position(|known| *known == address).map(NodeId::new).ok_or_else(|| {
            Failure::new(Exit::Usage, "no configured node has that address")
                .next(format!("use one of {}", addresses.join(", ")))
        })
    };
    names.iter().map(find).collect()
}

/// How long a command may delay its exit to deliver releases and to finish a rejoin or a conversion.
pub(crate) fn drain_timeout(global: &GlobalArgs) -> Duration {
    global.node_timeout * 2
}

/// How long `run`, `join` and `init` may delay their exit for a rejoin or a conversion.
pub(crate) fn recovery_timeout(global: &GlobalArgs) -> Duration {
    global.node_timeout * 60
}

/// The replicated service that `--backend` names.
pub(crate) enum Service {
    Etcd(Vec<String>),
    ZooKeeper(String),
}

impl Service {
    pub(crate) fn parse(backend: &str) -> Result<Self, Failure> {
        let (service, members) = backend.trim().split_once("://").unwrap_or_default();
        // The scheme may be repeated before each member.
        let members = members.replace(&format!("{service}://"), "");
        match service.to_ascii_lowercase().as_str() {
            service @ ("etcd" | "etcds") => {
                let scheme = if service == "etcds" { "https" } else { "http" };
                let url = |member| format!("{scheme}://{member}");
                Ok(Self::Etcd(parse::addresses(&members).into_iter().map(url).collect()))
            }
            "zookeeper" => {
                let (servers, chroot) = members.split_at(members.find('/').unwrap_or(members.len()));
                Ok(Self::ZooKeeper(parse::addresses(servers).join(",") + chroot))
            }
            _ => {
                let what = "--backend must begin with postgres://, etcd:// or zookeeper://";
                let next = "use postgres://HOST/DB, etcd://HOST:PORT,HOST:PORT,.. (etcds:// for TLS) or \
                            zookeeper://HOST:PORT,..[/chroot]";
                Err(Failure::new(Exit::Configuration, what).next(next))
            }
        }
    }
}

fn with_backend(builder: LockBuilder, backend: &str) -> Result<LockBuilder, Failure> {
    if let Some(url) = parse::postgres_url(backend) {
        return Ok(builder.postgres(url));
    }
    Ok(match Service::parse(backend)? {
        Service::Etcd(members) => builder.etcd(members),
        Service::ZooKeeper(connect) => builder.zookeeper(connect),
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_back_end_is_etcd_or_zookeeper() {
        let builder = |backend| with_backend(DistributedLock::builder(), backend);
        for good in ["etcd://a:1,b:2", "zookeeper://a:1,b:2/chroot"] {
            assert!(builder(good).is_ok(), "{good:?}");
        }
        for invalid in ["", "etcd", "redis://a:1", "consul://a:1"] {
            assert_eq!(builder(invalid).unwrap_err().exit, Exit::Configuration, "{invalid:?}");
        }
    }

    #[test]
    fn members_of_etcd_are_reached_over_tls_if_the_scheme_says_so() {
        for (backend, expected) in
            [("etcd://a:1", "http://a:1"), ("etcds://a:1, b:2", "https://a:1,https://b:2")]
        {
            let Ok(Service::Etcd(members)) = Service::parse(backend) else { panic!("{backend:?} is etcd") };
            assert_eq!(members.join(","), expected);
        }
    }

    #[test]
    fn nodes_are_urls_or_a_number_of_embedded_ones() {
        assert_eq!(Nodes::parse("embedded:5").unwrap(), Nodes::Embedded(5));
        assert_eq!(Nodes::parse("a, b").unwrap(), Nodes::Urls(vec!["a".to_owned(), "b".to_owned()]));
        for invalid in ["", " , ", "embedded:", "embedded:five", "embedded:-1"] {
            assert_eq!(Nodes::parse(invalid).unwrap_err().exit, Exit::Configuration, "{invalid:?}");
        }
    }

    #[test]
    fn lists_take_any_separator_and_keep_spaces_in_passwords_and_paths() {
        for (text, expected) in [
            ("a:1 b:2\t[::1]:3,", "redis://a:1|redis://b:2|redis://[::1]:3"),
            ("redis://a\r\n\r\n  rediss://b ,\n c:3,\n", "redis://a|rediss://b|redis://c:3"),
            ("redis://u:12  x@a:1 unix:///my dir/s", "redis://u:12  x@a:1|unix:///my dir/s"),
            // The builder rejects the second entry of each.
            ("redis://u:12,x@a:1", "redis://u:12|x@a:1"),
            ("redis://a\nb", "redis://a|b"),
            ("a:1,,", "redis://a:1|"),
            (
                "redis+sentinel://a:1,b:1/m,c:1 redis+cluster://d:1, e:1",
                "redis+sentinel://a:1,b:1/m|redis://c:1|redis+cluster://d:1,e:1",
            ),
        ] {
            assert_eq!(
                Nodes::parse(text).unwrap(),
                Nodes::Urls(expected.split('|').map(str::to_owned).collect())
            );
        }
        let etcd = Service::parse("ETCD://u:p@a:1 ETCD://u:p@b:2,");
        assert!(matches!(etcd, Ok(Service::Etcd(urls)) if urls == ["http://u:p@a:1", "http://u:p@b:2"]));
        let zookeeper = Service::parse("zookeeper://a:1\nb:2/my app");
        assert!(matches!(zookeeper, Ok(Service::ZooKeeper(connect)) if connect == "a:1,b:2/my app"));
    }
}
