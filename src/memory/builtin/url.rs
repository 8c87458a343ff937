//! Opens the store that a URL names.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::memory::{InProcessStore, RedisStore, Store, StoreError, StoreOptions};

/// The location of a [`Store`], for programs that choose one at run time.
///
/// | URL | Store | Cargo feature |
/// |---|---|---|
/// | `in-process` | [`InProcessStore`] | `memory` |
/// | `redis://HOST:PORT`, `rediss://HOST:PORT` | [`RedisStore`] | `memory`; `tls` for `rediss` |
/// | `redis+sentinel://HOST:PORT,../NAME`, `redis+cluster://HOST:PORT,..` | [`RedisStore`] | `memory` |
/// | `redis+unix:///PATH`, `unix:///PATH` | [`RedisStore`] | `memory` |
/// | `sqlite:PATH` | `SqliteStore` | `sqlite` |
/// | `postgres://HOST/DB`, `postgresql://HOST/DB`, `postgresql+DRIVER://HOST/DB` | `PostgresStore` | `postgres` |
/// | `host=HOST dbname=DB`, as in libpq | `PostgresStore` | `postgres` |
///
/// In a scheme, `valkey` means the same as `redis`.
/// `redis:URL` and `postgres:URL` are also accepted. Parsing only selects the kind of store;
/// [`open`](Self::open) validates the rest. `Debug` omits server URLs, which may contain passwords.
///
/// ```
/// use redfence::memory::{Change, StoreUrl, Written};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), redfence::memory::StoreError> {
/// let store = "in-process".parse::<StoreUrl>()?.open("memory:").await?;
/// assert_eq!(store.write("plan", Change::set(b"draft")).await?, Written::Applied { version: 1 });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum StoreUrl {
    /// In this process.
    #[default]
    InProcess,
    /// In a Redis server, which may be one of the nodes.
    Redis(String),
    /// In an SQLite file.
    Sqlite(std::path::PathBuf),
    /// In a PostgreSQL database.
    Postgres(String),
}

impl StoreUrl {
    /// Connects to the store, or creates one in this process. On Redis, its keys start with `prefix`.
    ///
    /// # Errors
    /// Any error from opening that kind of store, or [`StoreError::Address`] if its Cargo feature is
    /// disabled.
    pub async fn open(&self, prefix: &str) -> Result<Arc<dyn Store>, StoreError> {
        self.open_with(prefix, &StoreOptions::default()).await
    }

    /// Like [`open`](Self::open), with options.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with<'a>(
        &'a self,
        prefix: &'a str,
        options: &'a StoreOptions,
    ) -> BoxFuture<'a, Result<Arc<dyn Store>, StoreError>> {
        Box::pin(self.connect(prefix, options))
    }

    async fn connect(&self, prefix: &str, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError> {
        Ok(match self {
            Self::InProcess => Arc::new(InProcessStore::default()),
            Self::Redis(url) => Arc::new(RedisStore::open_with(url, prefix.into(), options).await?),
            #[cfg(feature = "sqlite")]
            Self::Sqlite(path) => {
                Arc::new(crate::memory::SqliteStore::open_with(path.clone(), options).await?)
            }
            #[cfg(not(feature = "sqlite"))]
            Self::Sqlite(_) => return Err(feature_disabled_error("sqlite")),
            #[cfg(feature = "postgres-no-provider")]
            Self::Postgres(url) => Arc::new(crate::memory::PostgresStore::open_with(url, options).await?),
            #[cfg(not(feature = "postgres-no-provider"))]
            Self::Postgres(_) => return Err(feature_disabled_error("postgres")),
        })
    }
}

impl FromStr for StoreUrl {
    type Err = StoreError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let pairs = text.trim_prefix("postgres:");
        if is_key_value(pairs) {
            return Ok(Self::Postgres(pairs.to_owned()));
        }
        match text.split_once(':') {
            None if text == "in-process" => Ok(Self::InProcess),
            Some(("redis", url)) if is_redis(url) => Ok(Self::Redis(url.to_owned())),
            _ if is_redis(text) => Ok(Self::Redis(text.to_owned())),
            // An in-memory SQLite database is private to its connection, so workers would not share it.
            Some(("sqlite", path)) if !["", ":memory:"].contains(&path) => Ok(Self::Sqlite(path.into())),
            Some(("postgres", url)) if is_postgres(url) => Ok(Self::Postgres(url.to_owned())),
            _ if is_postgres(text) => Ok(Self::Postgres(text.to_owned())),
            _ => Err(StoreError::Address {
                problem: "use in-process, sqlite:PATH, redis://HOST:PORT or postgres://HOST/DB".to_owned(),
            }),
        }
    }
}

/// Whether the scheme is one that lock nodes accept.
fn is_redis(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    match scheme.to_ascii_lowercase().split('+').collect::<Vec<_>>()[..] {
        ["redis" | "rediss" | "valkey" | "valkeys"] => rest.starts_with("//"),
        ["redis" | "rediss" | "valkey" | "valkeys", "sentinel" | "cluster"] => true,
        ["unix"] | ["redis" | "valkey", "unix"] => rest.starts_with('/'),
        _ => false,
    }
}

/// SQLAlchemy's URLs also name a driver, as in `postgresql+psycopg://`.
fn is_postgres(text: &str) -> bool {
    let Some((scheme, _)) = text.split_once("://") else { return false };
    matches!(scheme.split('+').next(), Some("postgres" | "postgresql"))
}

/// Whether this begins like libpq's `key=value` form.
fn is_key_value(text: &str) -> bool {
    text.split_once('=').map(|(key, _)| key.trim()).is_some_and(|key| {
        !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
    })
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InProcess => f.write_str("InProcess"),
            Self::Redis(_) => f.write_str("Redis(..)"),
            Self::Sqlite(path) => f.debug_tuple("Sqlite").field(path).finish(),
            Self::Postgres(_) => f.write_str("Postgres(..)"),
        }
    }
}

#[cfg(not(all(feature = "sqlite", feature = "postgres-no-provider")))]
fn feature_disabled_error(feature: &str) -> StoreError {
    StoreError::Address {
        problem: format!("this kind of store requires the Cargo feature {feature} of redfence"),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn server_urls_parse_with_or_without_their_kind() {
        for url in [
            "redis://a:1",
            "rediss://a:1",
            "valkey://a",
            "VALKEYS://a",
            "valkey+sentinel://a/main",
            "valkeys+cluster://a",
            "unix:///a",
            "redis+unix:///a",
            "valkey+unix:///a",
        ] {
            for text in [url.to_owned(), format!("redis:{url}")] {
                assert_eq!(text.parse::<StoreUrl>().unwrap(), StoreUrl::Redis(url.to_owned()), "{text}");
            }
        }
        for url in ["postgres://a/db", "postgresql://a/db", "postgresql+psycopg://a/db", "host=::1 dbname=db"]
        {
            for text in [url.to_owned(), format!("postgres:{url}")] {
                assert_eq!(text.parse::<StoreUrl>().unwrap(), StoreUrl::Postgres(url.to_owned()), "{text}");
            }
        }
    }

    #[test]
    fn debug_output_and_errors_omit_passwords() {
        for url in ["redis://:hunter2@a", "postgres://a/db?password=hunter2", "mysql://u:hunter2@a"] {
            let output = format!("{:?}", url.parse::<StoreUrl>());
            assert!(!output.contains("hunter2"), "{output}");
        }
    }

    #[test]
    fn in_memory_sqlite_and_unknown_urls_are_refused() {
        assert_eq!("sqlite:a.db".parse::<StoreUrl>().unwrap(), StoreUrl::Sqlite("a.db".into()));
        for invalid in ["sqlite:", "sqlite::memory:", "memory"] {
            assert_matches!(invalid.parse::<StoreUrl>(), Err(StoreError::Address { .. }), "{invalid}");
        }
    }
}
