//! Settings for opening a store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::credentials::CredentialsProvider;
use crate::memory::StoreError;
use crate::net::tls_settings::Tls;

/// Settings for [`StoreUrl::open_with`](crate::memory::StoreUrl::open_with). A store ignores those that do
/// not apply to it.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct StoreOptions {
    pub(in crate::memory) timeout: Option<Duration>,
    #[cfg_attr(
        not(feature = "postgres-no-provider"),
        allow(dead_code, reason = "only PostgreSQL has a pool")
    )]
    pub(in crate::memory) pool_size: Option<usize>,
    pub(in crate::memory) credentials: Option<Arc<dyn CredentialsProvider>>,
    pub(in crate::memory) existing_only: bool,
    pub(in crate::memory) trusts_settings: bool,
    requires_upgrade: bool,
    pub(in crate::memory) tls: Tls,
}

impl StoreOptions {
    /// Limits the wait for a connection, and then for a reply. Default: 5 s for Redis, 10 s for
    /// PostgreSQL and SQLite. Large commits get more time in proportion to their size.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// For the demos: as `trust_settings=yes` in the URL of a Redis server.
    #[doc(hidden)]
    pub fn trust_settings(self) -> Self {
        Self { trusts_settings: true, ..self }
    }

    /// The maximum number of pooled PostgreSQL connections. Default: the URL's `pool_size`, or 10.
    pub fn pool_size(self, connections: usize) -> Self {
        Self { pool_size: Some(connections), ..self }
    }

    /// Gets the credentials for each new connection from `provider`. They override those in the URL.
    pub fn credentials(self, provider: Arc<dyn CredentialsProvider>) -> Self {
        Self { credentials: Some(provider), ..self }
    }

    /// The certificates to trust at a `rediss://` server, in PEM: authorities, or the server's own. Default:
    /// the system's authorities.
    pub fn tls_authority(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.tls.authority = Some(pem.into());
        self.tls.authority_file = None;
        self
    }

    /// Like [`tls_authority`](Self::tls_authority), from a file that is read again for each new
    /// connection. If it becomes invalid, a warning is logged and its last valid contents are used.
    pub fn tls_authority_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.authority_file = Some(path.into());
        self
    }

    /// Trusts the system's authorities in addition to [`tls_authority`](Self::tls_authority).
    pub fn tls_system_authorities(mut self) -> Self {
        self.tls.keeps_system_authorities = true;
        self
    }

    /// The client certificate chain and its key in PEM, for a server that asks for one (`tls-auth-clients`).
    pub fn tls_identity(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.tls.identity = Some((certificate.into(), key.into()));
        self.tls.identity_files = None;
        self
    }

    /// Like [`tls_identity`](Self::tls_identity), from files that are read again for each new connection.
    /// While they are invalid or do not match, a warning is logged and the last valid pair is used.
    pub fn tls_identity_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.tls.identity_files = Some((certificate.into(), key.into()));
        self
    }

    /// Fails with [`StoreError::NotCreated`] or [`StoreError::NotMigrated`] instead of creating or
    /// migrating the store.
    pub fn existing_only(self) -> Self {
        Self { existing_only: true, ..self }
    }

    /// Fails if a part of an upgrade is due and cannot be done, although the store would work without it.
    #[doc(hidden)]
    pub fn require_upgrade(self) -> Self {
        Self { requires_upgrade: true, ..self }
    }

    /// Returns the error of such a part for a warning, unless the upgrade is required.
    pub(in crate::memory) fn tolerate(
        &self,
        upgraded: Result<(), StoreError>,
    ) -> Result<Option<StoreError>, StoreError> {
        match upgraded {
            Err(error) if self.requires_upgrade => Err(error),
            upgraded => Ok(upgraded.err()),
        }
    }

    /// Fails if these options forbid creating the store (`schema_version` 0) or migrating its older schema.
    pub(in crate::memory) fn check_migration_allowed(
        &self,
        store: &str,
        schema_version: i64,
    ) -> Result<(), StoreError> {
        match schema_version {
            _ if !self.existing_only => Ok(()),
            0 => Err(StoreError::NotCreated { store: store.to_owned() }),
            _ => Err(StoreError::NotMigrated { store: store.to_owned() }),
        }
    }
}
