//! Store addresses and failures for the commands that access a store directly.

use std::sync::Arc;

use redfence::lock::error::ConfigError;
use redfence::memory::{Store, StoreError, StoreOptions, StoreUrl};
use redfence_proto::node::namespace::Namespace;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, StoreServer};

/// The prefix that `serve` and `mcp` use in a Redis server.
pub(crate) const REDIS_PREFIX: &str = "memory:";

/// A store's prefix in a Redis server, within `--namespace`.
pub(crate) fn redis_prefix(global: &GlobalArgs, prefix: &str) -> Result<String, Failure> {
    let namespace =
        Namespace::new(&global.namespace, false).map_err(|reason| ConfigError::Namespace { reason })?;
    Ok(namespace.own(prefix))
}

/// Connects to the shared server that has this store, or else opens it.
pub(crate) async fn open(
    server: Option<&StoreServer>,
    url: &StoreUrl,
    redis_prefix: &str,
    options: &StoreOptions,
) -> Result<Arc<dyn Store>, StoreError> {
    match server {
        #[cfg(all(unix, feature = "serve"))]
        Some(server) => Ok(Arc::new(crate::remote_store::RemoteStore::connect(server.clone()).await?)),
        _ => url.open_with(redis_prefix, options).await,
    }
}

/// Parses `--store`. The error does not repeat the URL, which may contain a password.
pub(crate) fn parse_durable_url(url: &str) -> Result<StoreUrl, Failure> {
    match url.parse() {
        Ok(StoreUrl::InProcess) | Err(_) => Err(not_durable()),
        Ok(url) => Ok(url),
    }
}

pub(crate) fn not_durable() -> Failure {
    Failure::new(Exit::Usage, "this command needs a durable store").next(
        "pass --store sqlite:PATH, redis://HOST:PORT or postgres://HOST/DB; redis+sentinel:// and \
         redis+cluster:// work too, as do REDFENCE_STORE and --shared NAME",
    )
}

/// The settings for the store at `url`. A Redis store with TLS, and the back end's own database, also get
/// the certificates of the nodes.
pub(crate) fn options(global: &GlobalArgs, url: &StoreUrl) -> Result<StoreOptions, Failure> {
    let mut options = match global.store_credentials()? {
        Some(provider) => StoreOptions::default().credentials(provider),
        None => StoreOptions::default(),
    };
    let is_redis = matches!(url, StoreUrl::Redis(url) if is_tls(url));
    if is_redis {
        // The nodes may use a private CA while the store uses a public one.
        options = options.tls_system_authorities();
    }
    if is_redis || is_backend_database(global, url) {
        // Skip pipes: they can be read only once, and the lock client reads them.
        let is_file = |path: &std::path::Path| !path.metadata().is_ok_and(|file| !file.is_file());
        if let Some(file) = global.node_ca.as_deref().filter(|file| is_file(file)) {
            options = options.tls_authority_file(file);
        }
        if let Some((chain, key)) =
            global.node_identity()?.filter(|(chain, key)| is_file(chain) && is_file(key))
        {
            options = options.tls_identity_files(chain, key);
        }
    }
    Ok(options)
}

fn is_tls(redis_url: &str) -> bool {
    matches!(redis_url.to_ascii_lowercase().split([':', '+']).next(), Some("rediss" | "valkeys"))
}

fn is_backend_database(global: &GlobalArgs, url: &StoreUrl) -> bool {
    let backend = global.backend.as_deref().and_then(crate::parse::postgres_url);
    backend.is_some_and(|backend| StoreUrl::Postgres(backend) == *url)
}

/// What to do if the store of a server cannot be opened.
#[cfg(any(feature = "serve", feature = "mcp"))]
pub(crate) fn advice(global: &GlobalArgs, url: &StoreUrl) -> &'static str {
    if is_backend_database(global, url) {
        "check the database and the schema that --backend names; if you use only locks, pass --store in-process"
    } else {
        "check --store, and that its server is running"
    }
}

/// The database of a PostgreSQL `--backend` as a store. Unless it has its own credentials, it uses the back
/// end's.
pub(crate) fn of_backend(global: &GlobalArgs) -> Result<Option<(StoreUrl, StoreOptions)>, Failure> {
    let Some(url) = global.backend.as_deref().and_then(crate::parse::postgres_url) else { return Ok(None) };
    let store_credentials = global.store_credentials.clone().or(global.node_credentials.clone());
    let url = parse_durable_url(&url)?;
    options(&GlobalArgs { store_credentials, ..global.clone() }, &url).map(|options| Some((url, options)))
}

/// The store of a server: the given one, that of `--shared`, the database of a PostgreSQL back end that it uses, or
/// else `default`.
#[cfg(any(feature = "serve", feature = "mcp"))]
pub(crate) fn of_server(
    global: &GlobalArgs,
    given: Option<StoreUrl>,
    locks: &redfence::DistributedLock,
    default: Option<StoreUrl>,
) -> Result<Option<(StoreUrl, StoreOptions)>, Failure> {
    let given = match (given, &global.store_url) {
        (None, Some(url)) => Some(crate::parse::store(url).map_err(|why| Failure::new(Exit::Usage, why))?),
        (given, _) => given,
    };
    if given.is_none()
        && locks.backend_name() == "postgres"
        && let Some(store) = of_backend(global)?
    {
        return Ok(Some(store));
    }
    let Some(url) = given.or(default) else { return Ok(None) };
    options(global, &url).map(|options| Some((url, options)))
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let exit = match error {
            StoreError::Unknown { .. } => {
                return Self::new(Exit::OutcomeUnknown, error)
                    .next("before repeating a write, read the key to see whether it was applied");
            }
            StoreError::Unavailable { .. } => Exit::NoQuorum,
            StoreError::Key { .. }
            | StoreError::TooLarge { .. }
            | StoreError::Invalid { .. }
            | StoreError::Dimension { .. }
            | StoreError::Embedding { .. } => Exit::Usage,
            _ => Exit::Configuration,
        };
        Self::new(exit, error)
    }
}

pub(crate) async fn warn_of_imports(store: &dyn redfence::memory::Store) {
    for import in redfence::memory::dump::unfinished_imports(store).await.unwrap_or_default() {
        crate::output::note!("warning: {import}; {}", crate::remedy::FINISH_IMPORT);
    }
}
