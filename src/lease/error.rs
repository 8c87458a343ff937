//! The errors of lock operations. Where nodes were asked, an error includes each node's reply.

use std::time::Duration;

use super::report::{NodeAnswer, Report};
use crate::proto::redlock::LostReason;

/// An invalid setting or argument. The operation was not performed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// No node was given.
    #[error("no nodes: give at least one Redis URL, preferably three or five")]
    NoNodes,
    /// Too many nodes were given.
    #[error("{given} nodes, the maximum is {max}: more make a quorum slower and not safer")]
    TooManyNodes {
        /// The number of nodes given.
        given: usize,
        /// The maximum number of nodes.
        max: usize,
    },
    /// The same node was given twice. A quorum needs independent nodes.
    #[error(
        "node {address} is given twice (positions {first} and {second}): a quorum needs independent nodes"
    )]
    DuplicateNode {
        /// The node's address.
        address: String,
        /// The position of its first occurrence in the list, from 1.
        first: usize,
        /// The position of its second occurrence in the list, from 1.
        second: usize,
    },
    /// More than one kind of back end was given.
    #[error("one lock has one back end, but {first} and {second} are given")]
    SeveralBackends {
        /// The name of one back end.
        first: &'static str,
        /// The name of another.
        second: &'static str,
    },
    /// The back end's Cargo feature is disabled.
    #[error("{backend} is not in this build of redfence: build it with the cargo feature {backend:?}{needs}")]
    NotCompiled {
        /// The name of the back end, and of its feature.
        backend: &'static str,
        /// Further build requirements, as text for the message.
        needs: &'static str,
    },
    /// The back end does not support a setting or an operation.
    #[error("{what} is not supported by the {backend} back end")]
    Unsupported {
        /// The setting or operation.
        what: &'static str,
        /// The back end.
        backend: &'static str,
    },
    /// The address of a PostgreSQL, etcd or ZooKeeper server is malformed.
    #[error("{backend} endpoint {place} of the list: {reason}; expected {expected}")]
    BadEndpoint {
        /// The back end.
        backend: &'static str,
        /// The position in the list, from 1. The address is omitted, because a malformed one could
        /// reveal a password.
        place: usize,
        /// What is wrong with the address.
        reason: String,
        /// The expected form.
        expected: &'static str,
    },
    /// An extension asked for a longer TTL than the lease was granted with. PostgreSQL, etcd and
    /// ZooKeeper always renew for the original TTL.
    #[error(
        "ttl {asked:?}: the lock was granted {granted:?}, and each renewal uses that TTL; request a longer \
         one when acquiring"
    )]
    TtlFixed {
        /// The TTL asked for.
        asked: Duration,
        /// The TTL granted.
        granted: Duration,
    },
    /// A node's URL is malformed.
    #[error(
        "node {place} of the list: {reason}; expected redis://[user:password@]host:port, rediss://.., unix:///path, redis+sentinel://.. or redis+cluster://.."
    )]
    BadNode {
        /// The position in the list, from 1. The address is omitted, because a malformed one could
        /// reveal a password.
        place: usize,
        /// What is wrong with the address.
        reason: String,
    },
    /// TLS certificates were given, but a node's URL does not use TLS.
    #[error("TLS certificates are given, but node {address} does not use TLS: write rediss://{address}")]
    PlainNode {
        /// The node's address.
        address: String,
    },
    /// A node's URL requires TLS, but the Cargo feature `tls` is disabled.
    #[error(
        "node {place} of the list needs TLS, which is not in this build of redfence: build it with the cargo feature \"tls\""
    )]
    TlsNotCompiled {
        /// The node's position in the list, from 1.
        place: usize,
    },
    /// One node or an even number of nodes was given without
    /// [`allow_weak_quorum`](crate::LockBuilder::allow_weak_quorum).
    #[error(
        "{nodes} node(s) tolerate only {spare} failure(s): give an odd number of at least three, or allow this with allow_weak_quorum"
    )]
    WeakQuorum {
        /// The number of nodes given.
        nodes: usize,
        /// The number of failures that they tolerate.
        spare: usize,
    },
    /// The TTL is not a whole number of milliseconds between 1 ms and about 24 days.
    #[error("ttl {0:?}: it must be a whole number of milliseconds from 1ms to about 24 days")]
    Ttl(Duration),
    /// The TTL leaves no validity after the drift allowance is subtracted.
    #[error("ttl {ttl:?} leaves no validity: clock drift takes {drift:?}; use at least {min:?}")]
    NoValidity {
        /// The TTL.
        ttl: Duration,
        /// The drift allowance.
        drift: Duration,
        /// The shortest TTL that leaves validity.
        min: Duration,
    },
    /// A duration is outside its allowed range.
    #[error("{what} {given:?}: use {min:?} to {max:?}")]
    OutOfRange {
        /// The setting.
        what: &'static str,
        /// The value given.
        given: Duration,
        /// The minimum.
        min: Duration,
        /// The maximum.
        max: Duration,
    },
    /// The interval between automatic extensions is too long for the lease's validity.
    #[error(
        "extending every {interval:?} is too infrequent for a validity of {validity:?}; use at most {max:?}"
    )]
    ExtendTooRare {
        /// The interval.
        interval: Duration,
        /// The validity of a new lease.
        validity: Duration,
        /// The longest allowed interval.
        max: Duration,
    },
    /// The lock name is empty.
    #[error("the resource name is empty")]
    EmptyResource,
    /// The lock name is too long.
    #[error("the resource name has {bytes} bytes, the maximum is {max}")]
    LongResource {
        /// Its length in bytes.
        bytes: usize,
        /// The maximum.
        max: usize,
    },
    /// The lock's key would start with the prefix that is reserved for redfence's own keys.
    #[error(
        "the key {key:?} begins with {reserved:?}, which is reserved for redfence's own keys; choose \
         another name or prefix"
    )]
    ReservedResource {
        /// The lock's key, including any prefix.
        key: String,
        /// The reserved prefix.
        reserved: &'static str,
    },
    /// The namespace is invalid.
    #[error("invalid namespace: {reason}")]
    Namespace {
        /// The rule that it breaks.
        reason: &'static str,
    },
    /// The lock's key could also belong to a lock in a namespace, which has separate token counters.
    #[error(
        "the key {key:?} contains \"redfence:lock:\", which marks the locks of a namespace; choose another name or prefix"
    )]
    NamespacedResource {
        /// The lock's key, including any prefix.
        key: String,
    },
    /// The token floor is so large that too few tokens would remain.
    #[error("floor {floor}: tokens end at 2^53 - 1; use at most {max}")]
    Floor {
        /// The value given.
        floor: u64,
        /// The maximum.
        max: u64,
    },
    /// So many nodes were declared lost that the rest is not a quorum.
    #[error(
        "{lost} nodes are declared lost, but a quorum can spare only {spare}: start empty servers at their addresses"
    )]
    TooManyLost {
        /// The number of nodes declared lost.
        lost: usize,
        /// The most that a quorum can spare.
        spare: usize,
    },
    /// [`lock_all`](crate::DistributedLock::lock_all) was given no names.
    #[error("no lock names: give at least one")]
    NoResources,
    /// The caller runs under a read-write lock, and would wait for itself.
    #[error(
        "this work already runs under the read-write lock {resource:?}, and would wait for itself: acquire \
         the write lock from the start, or after the work"
    )]
    Nested {
        /// The read-write lock.
        resource: String,
    },
    /// A semaphore has no permits, or too many.
    #[error("{given} permits: use 1 to {max}")]
    Permits {
        /// The value given.
        given: u32,
        /// The maximum.
        max: u32,
    },
    /// A candidate's value cannot be published unchanged.
    #[error(
        "invalid leader value ({bytes} bytes): use at most {max} bytes, without control characters or \
         surrounding spaces"
    )]
    LeaderValue {
        /// Its length in bytes.
        bytes: usize,
        /// The maximum.
        max: usize,
    },
    /// The scheme of a URL names no back end. The URL is omitted, because it could reveal a password.
    #[error(
        "the URL names no back end: begin it with redis://, rediss://, unix://, redis+sentinel://, \
         redis+cluster://, postgres://, etcd://, etcds:// or zookeeper://"
    )]
    UnknownScheme,
    /// The call was made outside a Tokio runtime.
    #[error("no tokio runtime: locks are acquired inside one")]
    NoRuntime,
}

fn attempts_made(count: u32) -> String {
    format!("{count} attempt{}", if count == 1 { "" } else { "s" })
}

/// The advice if more than `spare` nodes have let a request time out.
fn timeout_advice(report: &Report, spare: usize) -> &'static str {
    match report.count(NodeAnswer::is_late) > spare.min(report.len().saturating_sub(1)) {
        true => {
            "; if they are slow or distant, raise the node timeout (--node-timeout, or node_timeout in Rust)"
        }
        false => "",
    }
}

/// Why a lock was not acquired. Releases have been sent to every node.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AcquireError {
    /// Another client holds the lock. Wait, or skip the work.
    #[error("{resource:?} is held by another (waited {waited:.1?}, {}) [{report}]", attempts_made(*.attempts))]
    Contended {
        /// The lock name.
        resource: String,
        /// The time spent waiting.
        waited: Duration,
        /// The number of attempts.
        attempts: u32,
        /// Each node's last reply.
        report: Report,
    },
    /// The waiter's queue entry in PostgreSQL, etcd or ZooKeeper disappeared before its turn. Either
    /// this process was paused or disconnected for longer than the TTL, or the entry was deleted.
    /// A waiter then queues again, so this is returned only when its time or its attempts are used up.
    #[error("the queue entry for {resource:?} was lost after {waited:.1?}: its lease ended or was removed")]
    PlaceLost {
        /// The lock name.
        resource: String,
        /// The time spent waiting.
        waited: Duration,
    },
    /// An acquisition of more than one lock lost one while it waited for another, and released the rest.
    #[error("the lock on {resource:?} was lost ({reason}) before the acquisition finished; acquire again")]
    LostWhileWaiting {
        /// The lock name.
        resource: String,
        /// Why the lock was lost.
        reason: LostReason,
    },
    /// Too few nodes are reachable and voting. Retry later; `redfence doctor` shows the cause.
    #[error(
        "no quorum for {resource:?}: {needed} of {nodes} nodes are needed (waited {waited:.1?}, {}){} [{report}]",
        attempts_made(*.attempts),
        timeout_advice(.report, .nodes.saturating_sub(*.needed))
    )]
    NoQuorum {
        /// The lock name.
        resource: String,
        /// The size of a quorum.
        needed: usize,
        /// The number of configured nodes.
        nodes: usize,
        /// The time spent waiting.
        waited: Duration,
        /// The number of attempts.
        attempts: u32,
        /// Each node's last reply.
        report: Report,
    },
    /// The acquisition took so long that no validity remained. Raise the TTL, or check the nodes'
    /// latency.
    #[error(
        "acquiring {resource:?} was too slow: ttl {ttl:?} - elapsed {elapsed:.1?} - drift {drift:?} leaves \
         no validity [{report}]"
    )]
    ValidityExhausted {
        /// The lock name.
        resource: String,
        /// The TTL asked for.
        ttl: Duration,
        /// How long the attempt took.
        elapsed: Duration,
        /// The drift allowance.
        drift: Duration,
        /// Each node's last reply.
        report: Report,
    },
    /// The key holds other data, and was left unchanged. If it is a string without a TTL, another library may hold
    /// the lock without a timeout. Otherwise use another name or prefix.
    #[error("{resource:?} {} [{report}]", occupied(report))]
    NotALock {
        /// The lock name.
        resource: String,
        /// Each node's last reply.
        report: Report,
    },
    /// Too many nodes returned a permanent error, such as a wrong password. Fix the configuration.
    #[error(
        "nodes cannot serve {resource:?} as they are configured: {needed} of {nodes} are needed [{report}]"
    )]
    Unusable {
        /// The lock name.
        resource: String,
        /// The size of a quorum.
        needed: usize,
        /// The number of configured nodes.
        nodes: usize,
        /// Each node's last reply.
        report: Report,
    },
    /// A current holder or waiter uses the semaphore with a different number of permits.
    #[error(
        "the semaphore {resource:?} is in use with {theirs} permits, and this client asked for {ours}: use one number everywhere, or wait until its holders have finished"
    )]
    PermitsMismatch {
        /// The semaphore.
        resource: String,
        /// This client's number of permits.
        ours: u32,
        /// The other client's number of permits.
        theirs: u32,
    },
    /// An argument is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The runtime is shutting down.
    #[error("the runtime is shutting down")]
    Shutdown,
}

impl AcquireError {
    /// Whether a later attempt may succeed without a change to the configuration.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Contended { .. }
            | Self::PlaceLost { .. }
            | Self::LostWhileWaiting { .. }
            | Self::NoQuorum { .. }
            | Self::ValidityExhausted { .. } => true,
            Self::NotALock { .. }
            | Self::Unusable { .. }
            | Self::PermitsMismatch { .. }
            | Self::Config(_)
            | Self::Shutdown => false,
        }
    }

    /// Whether nodes that had not answered yet could still have made a quorum.
    pub(crate) fn is_undecided(&self) -> bool {
        let Self::NoQuorum { needed, nodes, report, .. } = self else { return false };
        report.count(|answer| matches!(answer, NodeAnswer::Silent)) > nodes - needed
    }

    /// Whether the silent nodes and those that granted the lock make a quorum, as when the deadline
    /// interrupts an attempt.
    pub(crate) fn is_cut_short(&self) -> bool {
        let Self::NoQuorum { needed, report, .. } = self else { return false };
        let silent = report.count(|answer| matches!(answer, NodeAnswer::Silent));
        silent > 0 && silent + report.count(|answer| matches!(answer, NodeAnswer::Granted { .. })) >= *needed
    }

    /// The error's name in spans and metrics.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Contended { .. } => "contended",
            Self::PlaceLost { .. } => "place_lost",
            Self::LostWhileWaiting { .. } => "lost",
            Self::NoQuorum { .. } => "no_quorum",
            Self::ValidityExhausted { .. } => "too_slow",
            Self::NotALock { .. } => "not_a_lock",
            Self::Unusable { .. } => "unusable",
            Self::PermitsMismatch { .. } | Self::Config(_) => "invalid",
            Self::Shutdown => "shutdown",
        }
    }

    /// Sets the time waited and the number of attempts.
    pub(crate) fn after(mut self, spent: Duration, made: u32) -> Self {
        match &mut self {
            Self::Contended { waited, attempts, .. } | Self::NoQuorum { waited, attempts, .. } => {
                *waited = spent;
                *attempts = made;
            }
            Self::PlaceLost { waited, .. } => *waited = spent,
            _ => {}
        }
        self
    }

    /// Each node's last reply, if the error has a report.
    pub fn report(&self) -> Option<&Report> {
        match self {
            Self::Contended { report, .. }
            | Self::NoQuorum { report, .. }
            | Self::ValidityExhausted { report, .. }
            | Self::NotALock { report, .. }
            | Self::Unusable { report, .. } => Some(report),
            Self::PlaceLost { .. }
            | Self::LostWhileWaiting { .. }
            | Self::PermitsMismatch { .. }
            | Self::Config(_)
            | Self::Shutdown => None,
        }
    }
}

/// Why a lease was not extended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExtendError {
    /// The lock is lost. Stop the work that it protects.
    #[error("the lock is lost: {0}")]
    Lost(LostReason),
    /// Too few nodes accepted the extension in time. The previous deadline still applies, so you can
    /// retry.
    #[error("no quorum for the extension; the lock is still held for {remaining:?} [{report}]")]
    NoQuorum {
        /// The remaining validity.
        remaining: Duration,
        /// Each node's last reply.
        report: Report,
    },
    /// A later extension superseded this one, or the lock is being released.
    #[error("the extension was superseded by another one or by a release")]
    Overtaken,
    /// An argument is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The runtime is shutting down.
    #[error("the runtime is shutting down")]
    Shutdown,
}

/// Why the key of a lock cannot be used.
fn occupied(report: &Report) -> &'static str {
    let lacks_ttl =
        |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(error) if error.is_key_without_ttl());
    if report.count(lacks_ttl) == 0 {
        return "is not a lock: it holds other data on too many nodes to reach a quorum";
    }
    "is not a lock with a TTL: another library may hold it without a timeout, as redis-py does by default; try again \
     after its release, and give that library's lock a timeout, so that redfence can wait for it"
}
