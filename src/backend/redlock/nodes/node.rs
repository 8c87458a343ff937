//! One node as the driver sees it: it is greeted before anything is asked on a connection (`R10`), and
//! asked again where a connection has died under a request.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join;
use redis::{FromRedisValue, Pipeline, RedisError};
use tokio::sync::Mutex;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

use super::extensions::Extensions;
use super::labels;
use super::notifications::Notifications;
use super::numbers::Numbers;
use super::replicated::replicated;
use crate::backend::redlock::transport::connection::Connection;
use crate::backend::redlock::transport::dialer::Dialer;
use crate::backend::redlock::transport::link::{Failure, Limits, Link};
use crate::backend::redlock::wire::handshake::{self, Greeting};
use crate::backend::redlock::wire::layout::{Keys, Layout};
use crate::backend::redlock::wire::question::{self, Answer, Question};
use crate::lease::Inspection;
use crate::lease::clock::Clock;
use crate::lease::report::{NodeAnswer, NodeError};
use crate::proto::lua::Script;
use crate::proto::{NodeId, Reply, Stand, Timestamp, Ttl};
use crate::spans;

/// How long a greeting is good for. A server that became a replica and a master again has other data
/// in the same process, and keeps its connections: only a greeting sees it.
const GREET_AGAIN: Duration = Duration::from_secs(5);

/// A connection that nobody has used for so long may have died without a word.
const IDLE: Duration = Duration::from_secs(1);

/// Requests that wait for a node which has just fallen silent. More are not sent: they could not help,
/// and each costs memory.
const MAX_UNHEARD: usize = 128;

/// The same for a node that has left requests without an answer: they find out when it is back.
const MAX_PROBES: usize = 4;

/// Names that one sweep of the index looks at: twice as many as are added between two sweeps.
const SWEEP: usize = 512;

/// What all nodes of one lock share.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) limits: Limits,
    /// The work that a drain waits for.
    pub(crate) tasks: TaskTracker,
    pub(crate) layout: Arc<Layout>,
    pub(crate) notifications: Arc<Notifications>,
    pub(crate) numbers: Arc<Numbers>,
    pub(crate) clock: Arc<dyn Clock>,
    /// How many nodes there are, if they are greeted: classic Redlock has no node record.
    pub(crate) greets: Option<usize>,
    /// The longest TTL that was asked for, in milliseconds.
    pub(crate) longest: AtomicU64,
    /// The largest token or counter that the nodes have reported.
    pub(crate) highest: AtomicU64,
    /// The mutant that lets empty nodes vote is in force. Never, as shipped.
    pub(crate) empty_votes: bool,
    /// The life of each server, and under which address it was seen.
    pub(crate) lives: std::sync::Mutex<Vec<(NodeId, String, String)>>,
    #[cfg(feature = "metrics")]
    pub(crate) votes: crate::metrics::Votes,
}

impl Common {
    pub(crate) fn longest(&self) -> Ttl {
        Ttl::from_millis(self.longest.load(Ordering::Relaxed)).unwrap_or(Ttl::MAX)
    }

    pub(crate) fn highest(&self) -> u64 {
        self.highest.load(Ordering::Relaxed)
    }

    /// Another address at which this very server was seen.
    fn seen_elsewhere(&self, node: NodeId, address: &str, life: &str) -> Option<String> {
        let mut lives = self.lives.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        lives.retain(|(seen, ..)| *seen != node);
        let other = lives.iter().find(|(.., other)| other == life).map(|(_, address, _)| address.clone());
        // One of its addresses can be used, however often it is greeted.
        if other.is_none() {
            lives.push((node, address.to_owned(), life.to_owned()));
        }
        other
    }
}

pub(crate) struct Node {
    me: Weak<Self>,
    pub(crate) id: NodeId,
    /// Without credentials.
    pub(crate) address: String,
    pub(crate) link: Link,
    pub(crate) common: Arc<Common>,
    greetings: Greetings,
    /// Held while the leases of older clients are converted.
    pub(crate) converting: Mutex<()>,
    traffic: Traffic,
    pub(crate) extensions: Extensions,
    #[cfg(feature = "metrics")]
    skew: super::skew::Skew,
}

/// What is known from the last greeting.
#[derive(Default)]
struct Greetings {
    /// On this connection.
    generation: AtomicU64,
    /// False: greet the node first.
    done: AtomicBool,
    /// The longest TTL that the node is known to have granted, in milliseconds.
    remembered: AtomicU64,
    /// In microseconds.
    at: AtomicU64,
    /// The node's epoch; 0 if it had none.
    epoch: AtomicU64,
    /// Why the node cannot be asked for locks.
    objection: std::sync::Mutex<Option<NodeError>>,
    objects: AtomicBool,
    /// The log has told that restarts of the node cannot be seen.
    unseen: AtomicBool,
    /// Its scripts could not see its incarnation.
    blind: AtomicBool,
}

/// Requests under way, and when the node was heard last.
#[derive(Default)]
struct Traffic {
    open: AtomicUsize,
    /// When it answered last, or was asked first after a time without requests; in microseconds.
    heard: AtomicU64,
    /// The last request that ended had no answer.
    silent: AtomicBool,
}

/// A question under way.
pub(crate) type Asking = Pin<Box<dyn Future<Output = Answer> + Send>>;

/// One request under way.
struct Asked<'a>(&'a Traffic);

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Traffic {
    /// Counts a request; for how long the node has been silent. `None`: enough others wait for it.
    fn ask(&self, now: Timestamp, suspicion: Duration) -> Option<(Asked<'_>, bool, Duration)> {
        let open = self.open.fetch_add(1, Ordering::Relaxed);
        let asked = Asked(self);
        // A node that was never asked has not been silent.
        let silence = match self.heard.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            heard => now.since(Timestamp::from_micros(heard)),
        };
        if open == 0 {
            self.heard.fetch_max(now.as_micros(), Ordering::Relaxed);
        }
        let many = if self.silent.load(Ordering::Relaxed) { MAX_PROBES } else { MAX_UNHEARD };
        (open < many || silence < suspicion).then_some((asked, open == 0, silence))
    }

    fn hear(&self, now: Timestamp) {
        self.heard.fetch_max(now.as_micros(), Ordering::Relaxed);
        self.silent.store(false, Ordering::Relaxed);
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({}, {})", self.id, self.address)
    }
}

impl Node {
    pub(crate) fn new(id: NodeId, dialer: Dialer, common: &Arc<Common>) -> Arc<Self> {
        let address = dialer.target.address();
        Arc::new_cyclic(|me| Self {
            me: Weak::clone(me),
            converting: Mutex::default(),
            id,
            address: address.clone(),
            link: Link::new(id, address, dialer, Arc::clone(common)),
            common: Arc::clone(common),
            greetings: Greetings::default(),
            traffic: Traffic::default(),
            extensions: Extensions::default(),
            #[cfg(feature = "metrics")]
            skew: super::skew::Skew::default(),
        })
    }

    /// Asks the node. Never fails: what went wrong is the answer. `behind`: only on this connection,
    /// because of what was sent there before.
    pub(crate) fn ask(self: Arc<Self>, question: Arc<Question>, behind: Option<u64>) -> Asking {
        let span = spans::request("redis", &self.address, question.name());
        // Boxed where it is made: it is large, and everything around it would move it.
        let asking: Asking = match question.is_extension() {
            true => self.extend(question),
            false => Box::pin(async move { self.answer_to(&question, behind).await }),
        };
        if span.is_disabled() {
            return asking;
        }
        let asking = async move {
            let answer = asking.await;
            if let NodeAnswer::Failed(error) = &answer.answer {
                spans::fail(&Span::current(), error.kind());
            }
            answer
        };
        Box::pin(asking.instrument(span))
    }

    pub(crate) async fn answer_to(&self, question: &Question, behind: Option<u64>) -> Answer {
        if let Some(ttl) = question.ttl() {
            self.common.longest.fetch_max(ttl.as_millis(), Ordering::Relaxed);
        }
        let suspicion = self.common.limits.suspicion;
        let now = self.common.clock.now();
        let Some((asked, first, silence)) = self.traffic.ask(now, suspicion) else {
            // It never leaves: nothing of it can arrive late.
            return Answer::failed(NodeError::Unreachable(
                "unresponsive, with earlier requests still pending".into(),
            ));
        };
        // The connection may have died while nobody used it, which says nothing of the node. Otherwise a
        // request is sent once: what became of a lost one, its release finds out.
        let answer = match first && silence > IDLE && question.may_be_repeated() {
            false => self.ask_once(question, now, behind, None).await,
            // In a box, as all that is rare: every request moves its whole future.
            true => Ok(Box::pin(self.ask_after_a_pause(question, now)).await),
        };
        drop(asked);
        let answer = answer.unwrap_or_else(|failure| Answer::failed(failure.into()));
        #[cfg(feature = "metrics")]
        self.measure(question, &answer.answer, now);
        match answer.answer {
            NodeAnswer::Failed(NodeError::Replica(_) | NodeError::NewerFormat(_) | NodeError::Other(_)) => {
                // When it serves again, it may have other data.
                self.greetings.done.store(false, Ordering::Release);
            }
            NodeAnswer::Failed(NodeError::NoAnswer(_) | NodeError::Unreachable(_)) => {
                // What was sent behind another request says nothing that the other does not.
                if behind.is_none() {
                    self.traffic.silent.store(true, Ordering::Relaxed);
                }
                return answer;
            }
            _ => {}
        }
        self.traffic.hear(self.common.clock.now());
        if matches!(answer.reply, Reply::Mine(_)) {
            self.wrote(question);
        }
        answer
    }

    /// The node has done what was asked.
    fn wrote(&self, question: &Question) {
        self.greetings.remembered.fetch_max(question.ttl().map_or(0, Ttl::as_millis), Ordering::Relaxed);
        if question.sweeps()
            && self.common.layout.is_fenced
            && let Some(node) = self.me.upgrade()
        {
            self.common.tasks.spawn(async move {
                let (layout, mut sweep) = (&node.common.layout, redis::pipe());
                sweep.cmd("EVAL").arg(&*layout.get(Script::Sweep).text).arg(1).arg(&layout.record).arg(SWEEP);
                if let Err(error) = node.query::<redis::Value>(&sweep).await {
                    tracing::debug!(node = %node.address, %error, "the index was not swept");
                }
            });
        }
    }

    /// Only a question for a lock tells whether the node votes; any silence tells that it does not.
    #[cfg(feature = "metrics")]
    fn measure(&self, question: &Question, answer: &NodeAnswer, asked: Timestamp) {
        use crate::metrics;
        match answer {
            // What a key holds is not the node's fault.
            NodeAnswer::Failed(error) if !matches!(error, NodeError::NotALock(_)) => {
                metrics::failed("redlock", self.id, error.kind());
                self.common.votes.note(self.id, false);
                return;
            }
            _ if question.is_for_a_lock() => self.common.votes.note(self.id, *answer != NodeAnswer::Empty),
            _ => {}
        }
        metrics::answered("redlock", self.id, self.common.clock.now().since(asked));
    }

    /// The connection may have died while nobody used it. Its silence is not waited for in full.
    async fn ask_after_a_pause(&self, question: &Question, now: Timestamp) -> Answer {
        let again = Some(self.greetings.epoch.load(Ordering::Acquire));
        let first = self.ask_once(question, now, None, None);
        tokio::pin!(first);
        let answer = match tokio::time::timeout(self.common.limits.suspicion, &mut first).await {
            Ok(broken @ Err(Failure::Broken(_))) => broken,
            Ok(answer) => return answer.unwrap_or_else(|failure| Answer::failed(failure.into())),
            Err(_) => {
                let generation = self.greetings.generation.load(Ordering::Acquire);
                // Both go on together: the first may hold the link, because it is connecting.
                let second = async {
                    self.link.close(generation, "unresponsive after a pause").await;
                    self.ask_once(question, now, None, again).await
                };
                tokio::select! {
                    biased;
                    answer = &mut first => answer,
                    answer = second => answer,
                }
            }
        };
        let answer = match answer {
            Err(Failure::Broken(_)) => Box::pin(self.ask_once(question, now, None, again)).await,
            answer => answer,
        };
        let answer = answer.unwrap_or_else(|failure| Answer::failed(failure.into()));
        if question.was_sent(self.id) { answer.of_two() } else { answer }
    }

    async fn ask_once(
        &self,
        question: &Question,
        now: Timestamp,
        behind: Option<u64>,
        again: Option<u64>,
    ) -> Result<Answer, Failure> {
        let asking = |mut connection: Connection, generation| async move {
            if let Err(error) = self.greet_if_due(&connection, generation, question, now).await? {
                return Ok(Answer::failed(error));
            }
            // Before the request, so that no key is left at a primary that cannot be confirmed.
            if let Some(replicas) = connection.replicas().filter(|_| question.is_for_a_lock())
                && let Err(error) = Box::pin(replicas.follow(&mut connection.clone())).await
            {
                return Ok(Answer::failed(error));
            }
            if behind.is_some_and(|behind| behind != generation) {
                return Ok(Answer::failed(NodeError::Unreachable("the connection has changed".into())));
            }
            question.queue(self.id, generation);
            let mut answer = question.ask(self.id, &mut connection, again).await?;
            if let Reply::Mine(stand) = answer.reply
                && question.is_for_a_lock()
                && stand.epoch != self.greetings.epoch.load(Ordering::Acquire)
            {
                answer = Box::pin(self.confirm_grant(&mut connection, answer, stand)).await?;
            }
            if connection.replicas().is_some() {
                return Ok(Box::pin(replicated(&connection, &self.common.layout, question, answer)).await);
            }
            Ok(answer)
        };
        self.link.with_connection(asking).await
    }

    /// The longest TTL that this node has reported, even if it has lost its data since.
    pub(crate) fn remembered(&self) -> u64 {
        self.greetings.remembered.load(Ordering::Relaxed)
    }

    /// A grant counts once the node has named its cluster, in the grant's own epoch.
    async fn confirm_grant(
        &self,
        connection: &mut Connection,
        answer: Answer,
        stand: Stand,
    ) -> Result<Answer, RedisError> {
        let refused = match self.greet(connection).await {
            Ok(Ok(greeting))
                if greeting.probe.record.epoch == Some(stand.epoch) || self.common.empty_votes =>
            {
                self.objection()
            }
            Ok(Ok(_)) => Some(NodeError::Other("the node changed its epoch during the grant".into())),
            Ok(Err(error)) => Some(error),
            Err(error) if error.code().is_some() => Some(question::explain(&error, true)),
            Err(error) => return Err(error),
        };
        // The key is there, and has to be released.
        Ok(refused.map_or(answer, |error| Answer { reply: Reply::Unknown, ..Answer::failed(error) }))
    }

    /// Asks what the node knows of a lock and of itself. Writes nothing.
    pub(crate) async fn inspect(
        &self,
        keys: &Arc<Keys>,
    ) -> Result<(Greeting, Result<Inspection, NodeError>), NodeError> {
        let greeting = self.peek().await?;
        let (record, restarts_seen, older_format) =
            (greeting.probe.record, greeting.life.is_some(), greeting.was_old());
        self.link.advance();
        let looking = |mut connection: Connection, _| async move {
            let seen = question::inspect(&mut connection, keys).await?;
            let current = match connection.replicas() {
                Some(replicas) => replicas.follow(&mut connection.clone()).await,
                None => Ok(()),
            };
            let server = Some(self.link.server(&connection));
            Ok(current.and(seen).map(|seen| Inspection {
                record,
                restarts_seen,
                older_format,
                server,
                ..seen
            }))
        };
        let mut seen = self.link.with_connection(looking).await?;
        if let Ok(seen) = &mut seen {
            let ((), waiters) = join(labels::read(self, keys, seen), labels::waiters(self, keys)).await;
            seen.waiters = waiters;
        }
        Ok((greeting, seen))
    }

    /// Asks what has nothing to do with a vote.
    pub(crate) async fn query<T: FromRedisValue>(&self, questions: &Pipeline) -> Result<T, NodeError> {
        let asking =
            |mut connection: Connection, _| async move { questions.query_async(&mut connection).await };
        Ok(self.link.with_connection(asking).await?)
    }

    /// A node is greeted first on every connection. Later it is greeted now and then, and nobody waits for it.
    async fn greet_if_due(
        &self,
        connection: &Connection,
        generation: u64,
        question: &Question,
        now: Timestamp,
    ) -> Result<Result<(), NodeError>, RedisError> {
        if self.common.greets.is_none() {
            return Ok(Ok(()));
        }
        let greetings = &self.greetings;
        let is_new = greetings.generation.swap(generation, Ordering::AcqRel) != generation;
        // Requests may queue behind a handshake only if it is a single script.
        if is_new && greetings.blind.load(Ordering::Relaxed) {
            greetings.done.store(false, Ordering::Release);
        }
        let done = !is_new && greetings.done.load(Ordering::Acquire);
        let at = Timestamp::from_micros(greetings.at.load(Ordering::Relaxed));
        let old = now.since(at) >= GREET_AGAIN;
        #[cfg(feature = "metrics")]
        if is_new || old {
            self.skew.measure(self.id, connection, &self.common.clock);
        }
        // Whoever waits to hear that a mistake was corrected hears it on this connection, too.
        let corrected = old && greetings.objects.load(Ordering::Acquire);
        if !done || corrected {
            if let Err(error) = Box::pin(self.greet(&mut connection.clone())).await? {
                return Ok(Err(error));
            }
            self.link.advance();
        } else if old && let Some(node) = self.me.upgrade() {
            // Queued before the question, on the same connection.
            let connection = connection.clone();
            greetings.at.store(now.as_micros(), Ordering::Relaxed);
            tokio::spawn(node.greet_in_passing(connection));
            tokio::task::yield_now().await;
        }
        let objection = if question.is_release() { None } else { self.objection() };
        Ok(objection.map_or(Ok(()), Err))
    }

    pub(crate) fn objection(&self) -> Option<NodeError> {
        if !self.greetings.objects.load(Ordering::Acquire) {
            return None;
        }
        self.greetings.objection.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    /// A node that fails this handshake is greeted again before the next question.
    async fn greet_in_passing(self: Arc<Self>, mut connection: Connection) {
        if !matches!(self.greet(&mut connection).await, Ok(Ok(_))) {
            self.greetings.done.store(false, Ordering::Release);
        }
    }

    /// Performs the handshake, and notes what the node is.
    pub(crate) async fn greet(
        &self,
        connection: &mut Connection,
    ) -> Result<Result<Greeting, NodeError>, RedisError> {
        let greeting = handshake::greet(connection, &self.common.layout, &self.address).await?;
        if let Ok(greeting) = &greeting {
            self.observe(greeting);
            let greetings = &self.greetings;
            greetings.at.store(self.common.clock.now().as_micros(), Ordering::Relaxed);
            greetings.epoch.store(greeting.probe.record.epoch.unwrap_or(0), Ordering::Release);
            greetings.blind.store(connection.sight().is_blind(), Ordering::Relaxed);
            greetings.done.store(true, Ordering::Release);
            if greeting.scan.is_some()
                && self.converting.try_lock().is_ok()
                && let Some(node) = self.me.upgrade()
            {
                self.common.tasks.spawn(node.convert_in_background());
            }
        }
        Ok(greeting)
    }

    /// Notes what the node is, and whether it can be used.
    pub(crate) fn observe(&self, Greeting { probe, life, .. }: &Greeting) {
        let record = probe.record;
        let Some(ours) = self.common.greets else { return };
        let greetings = &self.greetings;
        let theirs = record.terms.map_or(ours, |terms| usize::from(terms.nodes));
        if life.is_none() && !greetings.unseen.swap(true, Ordering::Relaxed) {
            let bound = match self.common.layout.is_bounded_by_clock() {
                true => "; its tokens are kept above its clock, if scripts may call TIME",
                false => "",
            };
            tracing::warn!(
                node = %self.address,
                "restarts of this node cannot be seen: INFO is denied, so it votes even after losing \
                 data{bound}"
            );
        }
        let elsewhere =
            life.as_ref().and_then(|life| self.common.seen_elsewhere(self.id, &self.address, life));
        let objection = match elsewhere {
            Some(other) => Some(NodeError::SameServer(Some(other))),
            None => (theirs != ours).then_some(NodeError::OtherSize { theirs, ours }),
        };
        greetings.objects.store(objection.is_some(), Ordering::Release);
        let mut known = greetings.objection.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some(objection) = objection.as_ref().filter(|objection| known.as_ref() != Some(*objection)) {
            tracing::error!(node = %self.address, %objection, "this node cannot be used");
        }
        if let (None, Some(terms), Some(high)) = (&objection, record.terms, record.high) {
            greetings.remembered.store(terms.longest, Ordering::Relaxed);
            self.common.highest.fetch_max(high, Ordering::Relaxed);
        }
        *known = objection;
    }
}
