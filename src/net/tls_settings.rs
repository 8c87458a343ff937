//! The certificates that a caller has configured. A build without TLS has them too, so that it can refuse them.

use std::fmt;
use std::path::PathBuf;

/// The trusted authorities and the client certificate, in PEM.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    /// Authorities to trust instead of the system's.
    pub(crate) authority: Option<Vec<u8>>,
    /// Certificate chain and key for servers that ask for them.
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
    /// Where to read `authority` for each connection.
    pub(crate) authority_file: Option<PathBuf>,
    /// Where to read `identity` for each connection.
    pub(crate) identity_files: Option<(PathBuf, PathBuf)>,
    /// Whether the system's authorities are trusted beside `authority`.
    pub(crate) keeps_system_authorities: bool,
}

impl Tls {
    pub(crate) fn is_given(&self) -> bool {
        self.authority.is_some() || self.identity.is_some() || self.files().next().is_some()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.authority_file.iter().chain(self.identity_files.iter().flat_map(|(chain, key)| [chain, key]))
    }
}

/// Omits the private key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let authority = self.authority.is_some();
        let identity = self.identity.is_some();
        f.debug_struct("Tls").field("authority", &authority).field("identity", &identity).finish()
    }
}
