//! Reads and watches the leader of an election.

use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::Mutex;

use super::Election;
use crate::lease::error::AcquireError;
use crate::lease::report::{NodeAnswer, NodeReport, Report};
use crate::lock::{LockState, Overview};
use crate::proto::primitives::leadership::{Change, Observer, Reading};
use crate::proto::{FencingToken, Timestamp};

impl Election {
    /// Reads who leads now. The leader can have changed by the time this returns.
    ///
    /// # Errors
    /// [`AcquireError::NoQuorum`] if too few nodes answer, and the errors of [`LeaderWatch::changed`].
    pub async fn leader(&self) -> Result<Option<Leader>, AcquireError> {
        Ok(read(self).await?.map(|(leader, _)| leader))
    }

    /// Observes the leader without being a candidate.
    pub fn watch(&self) -> LeaderWatch {
        LeaderWatch::new(self.clone())
    }
}

/// The leader of an election, as an observer has read it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Leader {
    /// The fencing token of its term.
    pub token: FencingToken,
    /// The value that it publishes.
    pub value: String,
    /// When its term began, by its own wall clock.
    pub since: SystemTime,
}

/// Reports the changes of an election's leader. [`Election::watch`] returns it.
///
/// It polls, so it can miss a term that is shorter than the [interval](Election::poll_interval).
///
/// A watch and its clones share one poll: after its first read, each uses the reads of the others. Await or
/// drop every call of [`changed`](Self::changed), because a suspended read delays the clones.
///
/// ```no_run
/// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::AcquireError> {
/// let mut watch = locks.election("scheduler").watch();
/// loop {
///     match watch.changed().await? {
///         Some(leader) => println!("send requests to {}", leader.value),
///         None => println!("no leader"),
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before changed"]
pub struct LeaderWatch {
    election: Election,
    machine: Observer,
    next_read: Option<Timestamp>,
    /// The latest poll of any clone. It is locked during a poll.
    latest: Arc<Mutex<Option<Poll>>>,
}

/// One read of the nodes.
#[derive(Clone, Debug)]
struct Poll {
    start: Timestamp,
    result: Result<Option<(Leader, Timestamp)>, AcquireError>,
    end: Timestamp,
}

impl Poll {
    async fn of(election: &Election) -> Self {
        let clock = election.locks.clock();
        Self { start: clock.now(), result: read(election).await, end: clock.now() }
    }
}

impl LeaderWatch {
    fn new(election: Election) -> Self {
        Self { election, machine: Observer::default(), next_read: None, latest: Arc::default() }
    }

    /// Ignores the terms before the one with this token, to continue an earlier watch.
    pub fn not_before(mut self, token: FencingToken) -> Self {
        self.machine.not_before(token);
        self
    }

    /// Returns the current leader on the first call, and afterwards waits for a change. It never returns a
    /// term after a newer one. Cancel-safe.
    ///
    /// `None` means that no leader is known. While the nodes cannot be read, the first call waits, and a
    /// later call returns `None` once the last leader's lock would have expired.
    ///
    /// # Errors
    /// Only those that are not [retryable](AcquireError::is_retryable), such as a wrong password.
    pub async fn changed(&mut self) -> Result<Option<Leader>, AcquireError> {
        let clock = self.election.locks.clock();
        loop {
            let poll = self.next_poll().await;
            self.next_read = Some(poll.end + self.election.poll_interval);
            let (reading, leader) = match poll.result {
                Ok(Some((leader, until))) => (Reading::Leader { token: leader.token, until }, Some(leader)),
                Ok(None) => (Reading::Vacant, None),
                Err(error) if error.is_retryable() => (Reading::Failed, None),
                Err(error) => return Err(error),
            };
            match self.machine.handle(clock.now(), reading) {
                Some(Change::Leader(_)) => return Ok(leader),
                Some(Change::NoLeader) => return Ok(None),
                None => {}
            }
        }
    }

    /// Returns a poll that started after this call, so that it is newer than anything that the caller has
    /// seen.
    async fn next_poll(&self) -> Poll {
        let Some(due) = self.next_read else { return Poll::of(&self.election).await };
        let clock = self.election.locks.clock();
        let called = clock.now();
        clock.sleep(due.since(called)).await;
        let mut latest = self.latest.lock().await;
        if let Some(poll) = latest.as_ref().filter(|poll| poll.start > called) {
            return poll.clone();
        }
        let poll = Poll::of(&self.election).await;
        latest.insert(poll).clone()
    }
}

/// Reads the leader, and when its lock expires. Only a holder with a label counts. A holder writes its label
/// after it has learned of its grant, so this excludes a failed attempt, and a dead candidate at the head of
/// a queue.
async fn read(election: &Election) -> Result<Option<(Leader, Timestamp)>, AcquireError> {
    election.check()?;
    let Election { locks, name, .. } = election;
    let start = locks.clock().now();
    let quorum = locks.quorum();
    let inspection = locks.inspect(name).await?;
    let lock = Overview::of(&inspection, quorum);
    if matches!(lock.state, LockState::Held | LockState::Free) {
        let counter = inspection.iter().find_map(|node| node.answer.as_ref().ok()?.counter);
        let native =
            if locks.capabilities().native_token { counter.map(FencingToken::from_wire) } else { None };
        let leader = lock.label.and_then(|label| {
            Some(Leader { token: native.or(label.token)?, value: label.text, since: label.since })
        });
        return Ok(leader.map(|leader| (leader, start + lock.remaining.unwrap_or_default())));
    }
    let refusals = inspection.count(|answer| answer.as_ref().is_err_and(|error| error.is_permanent()));
    let failures = inspection.into_iter().filter_map(|NodeReport { node, address, answer }| {
        Some(NodeReport { node, address, answer: NodeAnswer::Failed(answer.err()?) })
    });
    let resource = name.clone();
    let report = Report::from_iter(failures);
    let needed = quorum.needed();
    let nodes = quorum.nodes();
    let waited = locks.clock().now().since(start);
    Err(match lock.state {
        LockState::NotALock => AcquireError::NotALock { resource, report },
        _ if quorum.is_blocked_by(refusals) => AcquireError::Unusable { resource, needed, nodes, report },
        _ => AcquireError::NoQuorum { resource, needed, nodes, waited, attempts: 1, report },
    })
}
