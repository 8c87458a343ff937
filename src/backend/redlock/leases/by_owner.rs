//! Extending, checking and ending a lease that is known only by its owner value.
//!
//! Each call runs one short [`Session`], returns its outcome, and lets it finish in the background.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::attempt::Redlock;
use crate::backend::redlock::nodes::cluster::Cluster;
use crate::backend::redlock::nodes::labels;
use crate::backend::redlock::nodes::listing;
use crate::backend::redlock::nodes::node::Node;
use crate::backend::redlock::nodes::notifications::ReleaseNotice;
use crate::backend::redlock::recovery::joins::{Goal, Joins};
use crate::backend::redlock::waiting::waitlist::Precedence;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::question::{Answer, Question};
use crate::lease::Label;
use crate::lease::clock::until;
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::join::Signs;
use crate::proto::operation::Ending;
use crate::proto::retry::Backoff;
use crate::proto::session::{Config, ExtendFailure, Mode, ReleaseOutcome};
use crate::proto::{
    Event, Input, NodeId, NodeSet, Operation, Output, Owner, Reply, Request, Round, Session, Stand,
    Timestamp, Ttl,
};

/// How often a release is sent to a node that fails.
const RELEASE_ROUNDS: u8 = 16;

/// Node timeouts for which a release waits, so that connections can be set up and nodes can rejoin.
const RELEASE_PATIENCE: u32 = 4;

/// The result of an extension or a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    /// The lease is valid until this time, which a slow round may have passed.
    Held(Timestamp),
    Lost,
    /// Too few nodes have answered. Earlier validity still holds.
    Unknown,
}

/// Whose answers a call waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Patience {
    /// As many as decide it.
    Quorum,
    /// All, so that its report is complete.
    Everybody,
}

/// [`Session::renew`] or [`Session::check`].
type Begin = fn(&Config, Owner, Timestamp, &mut Vec<Output>) -> Session;

impl Redlock {
    /// Extends the owner's keys, and sets them again where a minority lacks them.
    pub(crate) async fn renew(
        &self,
        resource: &str,
        owner: Owner,
        ttl: Ttl,
        label: Option<Label>,
        patience: Patience,
    ) -> (Standing, Report) {
        let (standing, report) = self.round(Session::renew, resource, owner, ttl, patience).await;
        if let Standing::Held(_) = standing {
            let (nodes, owner) = (Arc::clone(&self.cluster.nodes), stored(&self.cluster, owner));
            self.cluster.tasks.spawn(async move {
                match label {
                    Some(label) => labels::sign(&nodes, owner, &label, ttl.as_duration()).await,
                    None => labels::prolong(&nodes, owner, ttl.as_duration()).await,
                }
            });
        }
        (standing, report)
    }

    /// Asks for how long a lease that was granted with `ttl` is valid.
    pub(crate) async fn check(&self, resource: &str, owner: Owner, ttl: Ttl) -> (Standing, Report) {
        self.round(Session::check, resource, owner, ttl, Patience::Quorum).await
    }

    /// The same for the first owner on any node that `is_ours`.
    pub(crate) async fn find(
        &self,
        resource: &str,
        ttl: Ttl,
        is_ours: impl FnMut(Owner) -> bool,
    ) -> (Standing, Report) {
        match self.search(resource, is_ours, Patience::Quorum).await {
            Ok(owner) => self.check(resource, owner, ttl).await,
            Err(report) if self.is_refuted(&report) => (Standing::Lost, report),
            Err(report) => (Standing::Unknown, report),
        }
    }

    /// Reads the lock's keys until one `is_ours`.
    async fn search(
        &self,
        resource: &str,
        mut is_ours: impl FnMut(Owner) -> bool,
        patience: Patience,
    ) -> Result<Owner, Report> {
        let (keys, mut report) = (Arc::new(self.cluster.keys(resource)), self.cluster.silence());
        let read = |node| ask(&self.cluster, node, |node| holder(node, Arc::clone(&keys)));
        let mut answers: FuturesUnordered<_> = self.cluster.settings.quorum.all().iter().map(read).collect();
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(Some((owner, _))) if is_ours(owner) => return Ok(owner),
                Ok(_) => report.set(node, NodeAnswer::NotMine),
                Err(error) => report.set(node, NodeAnswer::Failed(error)),
            }
            if patience == Patience::Quorum && self.is_refuted(&report) {
                break;
            }
        }
        Err(report)
    }

    fn is_refuted(&self, report: &Report) -> bool {
        self.cluster.settings.quorum.is_blocked_by(report.count(|answer| *answer == NodeAnswer::NotMine))
    }

    /// Releases a portable lease. `token` is passed on to waiters as a hint.
    pub(crate) async fn release(&self, resource: &str, owner: Owner, ttl: Ttl, token: u64) -> Report {
        let told = ReleaseNotice { best: token, process: self.cluster.common.notifications.process(owner) };
        self.end(resource, owner, (Ending::Released, Some(ttl)), told, Patience::Quorum).await.0
    }

    /// Releases the owner's lease if any node has it under this name. A tombstone ends its owner on every
    /// lock, so a mistaken name must not leave one.
    pub(crate) async fn release_owner(&self, resource: &str, owner: Owner) -> Report {
        let is_ours = |found: Owner| found.converted() == owner.converted();
        match self.search(resource, is_ours, Patience::Everybody).await {
            Ok(found) => {
                // Either value may be the one that some nodes have not converted yet.
                let (owner, how) = (owner.min(found), (Ending::Released, None));
                self.end(resource, owner, how, ReleaseNotice::default(), Patience::Everybody).await.0
            }
            Err(report) => report,
        }
    }

    /// Breaks the leases of these key values, and writes down why. Fails if one of them may go on.
    pub(crate) async fn evict(
        &self,
        resource: &str,
        values: &[String],
        remaining: Duration,
        reason: &Label,
    ) -> Result<(), Report> {
        let (keys, nodes) = (self.cluster.keys(resource), &self.cluster.nodes);
        let how = (Ending::Broken, u64::try_from(remaining.as_millis()).ok().and_then(Ttl::from_millis));
        let mut result = Ok(());
        for value in values {
            let Ok(owner) = value.parse() else {
                join_all(nodes.iter().map(|node| listing::evict(node, &keys, value))).await;
                continue;
            };
            let (report, is_final) =
                self.end(resource, owner, how, ReleaseNotice::default(), Patience::Everybody).await;
            for line in report.iter().filter(|line| matches!(line.answer, NodeAnswer::Failed(_))) {
                tracing::warn!(node = %line.address, error = %line.answer, "the lock was not broken here");
            }
            if !is_final {
                result = Err(report);
            }
        }
        labels::broken(nodes, &keys, reason).await;
        result
    }

    /// Whether a node at which `report` shows the key missing remembers its release.
    pub(crate) async fn was_released(&self, owner: Owner, report: &Report) -> bool {
        let missing = report.iter().filter(|line| line.answer == NodeAnswer::NotMine);
        let read = |node: Arc<Node>| async move {
            let (layout, mut question) = (&node.common.layout, redis::pipe());
            question
                .cmd("GET")
                .arg(layout.tombstone(owner))
                .cmd("GET")
                .arg(layout.tombstone(owner.converted()));
            node.query::<Vec<Option<String>>>(&question).await
        };
        let answers =
            join_all(missing.map(|line| ask(&self.cluster, line.node, read)).collect::<Vec<_>>()).await;
        let mut endings = answers.into_iter().filter_map(|(_, answer)| answer.ok()).flatten().flatten();
        endings.any(|ending| ending == Ending::Released.as_str())
    }

    /// One extension or check, which is repeated if the nodes must join first.
    async fn round(
        &self,
        begin: Begin,
        resource: &str,
        owner: Owner,
        ttl: Ttl,
        patience: Patience,
    ) -> (Standing, Report) {
        let first = self.cluster.clock.now();
        let mut began = first;
        loop {
            let call = Call::new(self, resource, owner, ttl, ReleaseNotice::default(), begin);
            let Decision { outcome, report, needs_join, .. } = call.run(patience).await;
            match outcome {
                Some(Event::Extended { valid_until, .. }) => return (Standing::Held(valid_until), report),
                // No node was asked.
                _ if owner == Owner::CONFLICT => {
                    return (
                        Standing::Lost,
                        self.uncounted(report, &NodeAnswer::Silent, NodeAnswer::NotMine),
                    );
                }
                Some(Event::NotExtended { reason: ExtendFailure::Lost, .. }) => {
                    return (
                        Standing::Lost,
                        self.uncounted(report, &NodeAnswer::Extended, NodeAnswer::NotMine),
                    );
                }
                _ if needs_join && self.joins.settled(Goal::Extend, first, began, None).await => {}
                _ => return (Standing::Unknown, self.uncounted(report, &NodeAnswer::Extended, apart())),
            }
            began = self.cluster.clock.now();
        }
    }

    /// Returns the answers, and whether the end is [final](Session::is_final).
    async fn end(
        &self,
        resource: &str,
        owner: Owner,
        (ending, ttl): (Ending, Option<Ttl>),
        told: ReleaseNotice,
        patience: Patience,
    ) -> (Report, bool) {
        let begin = |config: &Config, owner, now, out: &mut Vec<Output>| {
            Session::end(config, owner, ending, now, out)
        };
        let call = Call::new(self, resource, owner, ttl.unwrap_or(Ttl::MIN), told, begin);
        let Decision { outcome, report, is_final, .. } = call.run(patience).await;
        match outcome {
            Some(Event::Released(ReleaseOutcome::Released)) => (report, is_final),
            _ => (self.uncounted(report, &NodeAnswer::Released, apart()), is_final),
        }
    }

    /// Callers count the answers in a report, so one of a failed round must not show a quorum.
    fn uncounted(&self, mut report: Report, done: &NodeAnswer, instead: NodeAnswer) -> Report {
        let nodes: NodeSet =
            report.iter().filter(|line| line.answer == *done).map(|line| line.node).collect();
        if self.cluster.settings.quorum.is_reached_by(nodes.len()) {
            nodes.iter().for_each(|node| report.set(node, instead.clone()));
        }
        report
    }
}

fn apart() -> NodeAnswer {
    NodeAnswer::Failed(NodeError::Other("it did not vote in one epoch with the other nodes".into()))
}

/// The value of the owner's key on the nodes.
fn stored(cluster: &Cluster, owner: Owner) -> Owner {
    if cluster.settings.mode == Mode::Fenced { owner.converted() } else { owner }
}

/// What a call knows when its caller stops waiting.
struct Decision {
    outcome: Option<Event>,
    report: Report,
    needs_join: bool,
    is_final: bool,
}

/// One session, and its requests.
struct Call {
    cluster: Arc<Cluster>,
    joins: Arc<Joins>,
    config: Config,
    session: Session,
    keys: Arc<Keys>,
    /// The caller's owner value, if its keys may still have to be converted.
    unconverted: Option<Owner>,
    told: ReleaseNotice,
    open: FuturesUnordered<BoxFuture<'static, (NodeId, Round, Answer)>>,
    /// The round whose answers the report shows.
    round: Option<Round>,
    report: Report,
    outcome: Option<Event>,
    signs: Signs,
    needs_join: bool,
}

impl Call {
    fn new(
        redlock: &Redlock,
        resource: &str,
        owner: Owner,
        ttl: Ttl,
        told: ReleaseNotice,
        begin: impl FnOnce(&Config, Owner, Timestamp, &mut Vec<Output>) -> Session,
    ) -> Box<Self> {
        let (cluster, mut outputs) = (&redlock.cluster, Vec::new());
        let config = Config {
            quorum: cluster.settings.quorum,
            mode: cluster.settings.mode,
            ttl,
            drift: cluster.settings.drift,
            node_timeout: cluster.settings.node_timeout * RELEASE_PATIENCE,
            extend: None,
            extend_slack: Duration::ZERO,
            release_backoff: Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) },
            release_rounds: RELEASE_ROUNDS,
            mutants: cluster.settings.mutants,
        };
        let session = begin(&config, stored(cluster, owner), cluster.clock.now(), &mut outputs);
        let mut call = Box::new(Self {
            cluster: Arc::clone(cluster),
            joins: Arc::clone(&redlock.joins),
            config,
            unconverted: (session.owner() != owner).then_some(owner),
            session,
            keys: Arc::new(cluster.keys(resource)),
            told,
            open: FuturesUnordered::new(),
            round: None,
            report: cluster.silence(),
            outcome: None,
            signs: Signs::default(),
            needs_join: false,
        });
        call.follow(outputs);
        call
    }

    /// Returns once the outcome is known. The rest goes on, also if the caller is cancelled.
    async fn run(mut self: Box<Self>, patience: Patience) -> Decision {
        let ((decided, decision), tracked) = (tokio::sync::oneshot::channel(), self.cluster.tasks.token());
        let undecided = self.decision();
        let running = async move {
            let is_silent = |call: &Self| call.report.count(|answer| *answer == NodeAnswer::Silent) > 0;
            while (self.outcome.is_none() || patience == Patience::Everybody && is_silent(&self))
                && self.step().await
            {}
            let _ = decided.send(self.decision());
            // A drain waits for the requests under way, but not for repetitions.
            while !self.open.is_empty() && self.step().await {}
            drop(tracked);
            while self.step().await {}
        };
        tokio::spawn(tracing::Instrument::in_current_span(running));
        decision.await.unwrap_or(undecided)
    }

    fn decision(&self) -> Decision {
        let Self { outcome, needs_join, .. } = *self;
        Decision { outcome, report: self.report.clone(), needs_join, is_final: self.session.is_final() }
    }

    /// Waits for one answer or timer. Returns false if there is none to wait for.
    async fn step(&mut self) -> bool {
        let wake = self.session.poll_timeout(&self.config);
        if wake.is_none() && self.open.is_empty() {
            return false;
        }
        let answer = tokio::select! {
            biased;
            Some(answer) = self.open.next() => Some(answer),
            () = until(self.cluster.clock(), wake) => None,
        };
        let input = answer.map_or(Input::Wake, |(node, round, answer)| self.heard(node, round, answer));
        let mut outputs = Vec::new();
        self.session.handle(&self.config, self.cluster.clock.now(), input, &mut outputs);
        self.follow(outputs);
        true
    }

    fn heard(&mut self, node: NodeId, round: Round, Answer { reply, answer }: Answer) -> Input {
        if Some(round) == self.round {
            let sign =
                if matches!(reply, Reply::Mine(Stand { epoch: 0, .. })) { Reply::Empty } else { reply };
            if self.config.mode == Mode::Fenced && self.signs.note(node, sign) {
                self.needs_join = true;
                self.joins.call();
            }
            // Repeating a release takes nothing back.
            if self.report.answer(node) != Some(&NodeAnswer::Released) {
                self.report.set(node, answer);
            }
        }
        Input::Reply { node, round, reply }
    }

    fn follow(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send { to, round, request } => {
                    if *self.round.get_or_insert(round) != round && round == Round::Release {
                        // The extension has met a tombstone, possibly after it had won.
                        self.outcome = Some(Event::NotExtended { round: 1, reason: ExtendFailure::Lost });
                    }
                    let operation = self.session.operation(&self.config, round, request);
                    let question =
                        Arc::new(Question::new(&self.keys, operation, self.told, Precedence::Unordered));
                    to.iter().for_each(|node| self.send(node, round, operation, Arc::clone(&question)));
                }
                Output::Event(event) => self.outcome = self.outcome.or(Some(event)),
            }
        }
    }

    fn send(&mut self, node: NodeId, round: Round, operation: Operation, question: Arc<Question>) {
        let (keys, unconverted) = (Arc::clone(&self.keys), self.unconverted);
        let asking = ask(&self.cluster, node, |node| async move {
            if let Some(owner) = unconverted {
                node.convert_lease(&keys, owner).await?;
            }
            // The classic extension does not return the key's life.
            let Operation::Request(Request::Extend { owner, ttl: Ttl::MIN }) = operation else {
                return Ok(node.ask(question, None).await);
            };
            Ok(match holder(node, keys).await?.filter(|(holder, _)| *holder == owner) {
                Some((_, life)) => {
                    Answer { reply: Reply::Mine(Stand { number: life, epoch: 0 }), answer: NodeAnswer::Ready }
                }
                None => Answer { reply: Reply::NotMine, answer: NodeAnswer::NotMine },
            })
        });
        self.open.push(Box::pin(async move {
            let (node, answer) = asking.await;
            (node, round, answer.unwrap_or_else(Answer::failed))
        }));
    }
}

/// Asks one node, for at most the node timeout.
fn ask<T: Send + 'static, F>(
    cluster: &Arc<Cluster>,
    id: NodeId,
    ask: impl FnOnce(Arc<Node>) -> F,
) -> BoxFuture<'static, (NodeId, Result<T, NodeError>)>
where
    F: Future<Output = Result<T, NodeError>> + Send + 'static,
{
    let (cluster, node) = (Arc::clone(cluster), Arc::clone(&cluster.nodes[id.index()]));
    let asking = Box::pin(tracing::Instrument::in_current_span(ask(Arc::clone(&node))));
    Box::pin(async move { (id, cluster.within(&node, asking).await.unwrap_or_else(Err)) })
}

/// The owner of a lock key, and its remaining life in milliseconds.
async fn holder(node: Arc<Node>, keys: Arc<Keys>) -> Result<Option<(Owner, u64)>, NodeError> {
    let mut question = redis::pipe();
    // The second read shows that the TTL was this owner's.
    question.cmd("GET").arg(&keys.lock).cmd("PTTL").arg(&keys.lock).cmd("GET").arg(&keys.lock);
    let (before, life, after): (Option<Vec<u8>>, i64, Option<Vec<u8>>) = node.query(&question).await?;
    let value = before.filter(|before| after.as_ref() == Some(before));
    let owner = value.and_then(|value| String::from_utf8(value).ok()?.parse().ok());
    Ok(owner.zip(u64::try_from(life).ok()))
}
