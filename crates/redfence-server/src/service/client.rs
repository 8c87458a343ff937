//! Clients and their access rights.

use std::collections::BTreeSet;
use std::sync::Arc;

use redfence::sync::RwLock;
use redfence_proto::primitives::rwlock::parse_reader;
use redfence_proto::primitives::semaphore::{parse_permit, queue_name};
use serde::Deserialize;

/// What a client may do with the names that begin with its prefix.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Right {
    /// Acquire and inspect locks.
    Lock,
    /// Read memory, budgets and tasks. Implies `Results`.
    Read,
    /// Change memory, budgets and tasks. Implies `Spend`.
    Write,
    /// Reserve from a budget and settle, without changing its limit.
    Spend,
    /// See the task that the client claims, and the totals of a budget that it changes.
    Results,
    /// See the whole overview, which has names and counts but no values.
    Overview,
    /// Break the locks of others.
    Admin,
}

/// A caller, identified by its name. Clones share their rights, so a reload also applies to open sessions.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) name: Arc<str>,
    grant: Arc<RwLock<Permissions>>,
}

#[derive(Debug)]
struct Permissions {
    prefix: String,
    rights: BTreeSet<Right>,
}

impl Client {
    pub(crate) fn new(name: String, prefix: String, rights: BTreeSet<Right>) -> Self {
        Self { name: Arc::from(name), grant: Arc::new(RwLock::new(Permissions { prefix, rights })) }
    }

    /// The client of every request on a server that requires no tokens.
    pub(crate) fn anonymous() -> Self {
        Self::new("anybody".to_owned(), String::new(), [Right::Lock, Right::Read, Right::Write].into())
    }

    /// Replaces the prefix and the rights.
    #[cfg(feature = "serve")]
    pub(crate) fn grant(&self, prefix: String, rights: BTreeSet<Right>) {
        *self.grant.write() = Permissions { prefix, rights };
    }

    /// Fails unless the client has `right` for this name, and thus for all names that begin with it.
    pub(crate) fn require(&self, right: Right, name: &str) -> Result<(), Forbidden> {
        let Permissions { prefix, rights } = &*self.grant.read();
        let implied = match right {
            Right::Spend => rights.contains(&Right::Write),
            Right::Results => rights.contains(&Right::Read),
            _ => false,
        };
        if !implied && !rights.contains(&right) {
            return Err(Forbidden(format!("{} lacks the right {right:?}", self.name)));
        }
        match name.starts_with(prefix) {
            true => Ok(()),
            false => Err(Forbidden(format!("{} may only use names that begin with {prefix:?}", self.name))),
        }
    }

    /// Like [`require`](Self::require), for a lock. If the lock is part of a read-write lock or a semaphore,
    /// the client also needs the right for that parent's name, because holding the part can block the parent.
    pub(crate) fn require_for_lock(&self, right: Right, name: &str) -> Result<(), Forbidden> {
        self.require(right, name)?;
        let parent = parse_reader(name).or(parse_permit(name)).map(|(parent, _)| parent);
        match parent.or_else(|| name.strip_suffix(&queue_name(""))) {
            None | Some("") => Ok(()),
            Some(parent) => self
                .require(right, parent)
                .map_err(|error| Forbidden(format!("the lock {name:?} is part of {parent:?}, and {error}"))),
        }
    }

    /// The prefix of the names for which this client has the right, if it has it.
    pub(crate) fn prefix_for(&self, right: Right) -> Option<String> {
        let prefix = self.grant.read().prefix.clone();
        self.can(right, &prefix).then_some(prefix)
    }

    /// Whether [`require`](Self::require) succeeds: for the parts of a reply that need another right.
    pub(crate) fn can(&self, right: Right, name: &str) -> bool {
        self.require(right, name).is_ok()
    }
}

impl PartialEq for Client {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Client {}

/// Why a client was denied access.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Forbidden(String);
