//! A fencing token together with the back end that issued it.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::FencingToken;

/// Identifies the lock service that issues tokens, such as a set of Redis nodes or an etcd cluster.
///
/// Tokens of different back ends are not comparable. A store therefore records the back end beside the
/// largest token, and refuses the tokens of others until it is moved with `Store::change_backend`.
#[derive(Clone)]
pub struct BackendId {
    name: Arc<str>,
    /// See [`Fence::lock`]. It is kept here because `Fence` is exhaustive and cannot gain a field. It
    /// applies to one token only, and takes no part in comparisons.
    lock: Option<Arc<(FencingToken, String)>>,
}

impl BackendId {
    /// Creates an ID from a name, which must stay the same for exactly as long as the tokens keep increasing.
    ///
    /// A cluster that begins again at 0 is another back end, and needs another name.
    pub fn new(name: impl Into<Arc<str>>) -> Self {
        Self { name: name.into(), lock: None }
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.name
    }
}

impl PartialEq for BackendId {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for BackendId {}

impl PartialOrd for BackendId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for BackendId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name.cmp(&other.name)
    }
}

impl Hash for BackendId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl fmt::Debug for BackendId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackendId").field(&self.name).finish()
    }
}

impl fmt::Display for BackendId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// A fencing token and the back end that issued it, which a holder passes to a store.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Fence {
    /// The back end that issued the token.
    pub backend: BackendId,
    /// The token.
    pub token: FencingToken,
}

impl Fence {
    /// Pairs a token with the back end that issued it.
    pub const fn new(backend: BackendId, token: FencingToken) -> Self {
        Self { backend, token }
    }

    /// Names the lock that issued the token.
    ///
    /// A store does not compare the tokens of two differently named locks, so a lease on one cannot
    /// fence out the holder of the other. A fence without a name is compared with every token.
    #[must_use]
    pub fn for_lock(mut self, lock_name: &str) -> Self {
        self.backend.lock = Some(Arc::new((self.token, lock_name.to_owned())));
        self
    }

    /// The lock that issued the token, if [named](Self::for_lock). `==` ignores it.
    pub fn lock(&self) -> Option<&str> {
        let (token, lock_name) = self.backend.lock.as_deref()?;
        (*token == self.token).then_some(lock_name)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.token.get(), self.backend)
    }
}
