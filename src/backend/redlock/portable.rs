//! Rounds on a lease that is known only by its owner value. Each returns once a quorum has decided,
//! and hears the other nodes in the background.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::attempt::Redlock;
use super::cluster::Cluster;
use super::labels;
use super::layout::Keys;
use super::node::Node;
use super::notifications::ReleaseNotice;
use super::restoration::{RELEASED, record_end, tombstone};
use super::wire::Question;
use crate::lease::Label;
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::renewal::{Renewal, Sighting, Standing};
use crate::proto::retry::Backoff;
use crate::proto::session::Mode;
use crate::proto::{NodeId, NodeSet, Owner, Request, Ttl, Verdict};

const RELEASE_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) };

/// How often a release is repeated at a node without the key, whose grant may be on its way (`R12`).
const DOUBTS: u32 = 4;

/// How often a release is repeated at a node that fails.
const RELEASE_ROUNDS: u32 = 16;

type Answers<T> = FuturesUnordered<BoxFuture<'static, (NodeId, Result<T, NodeError>)>>;

impl Redlock {
    /// Extends the owner's keys, and sets them again where a minority has lost them.
    pub(crate) async fn renew(
        &self,
        resource: &str,
        owner: Owner,
        ttl: Ttl,
        label: Option<Label>,
    ) -> (Standing, Report) {
        let (cluster, joins) = (Arc::clone(&self.cluster), Arc::clone(&self.joins));
        let (mut round, mut report) = (cluster.round(ttl), cluster.silence());
        let keys = Arc::new(cluster.keys(resource));
        let question = Arc::new(Question::new(&keys, Request::Extend { owner, ttl }));
        let mut answers = cluster.send(cluster.settings.quorum.all(), &question);
        let sighting = move |answer: &Result<NodeAnswer, NodeError>| match answer {
            Ok(NodeAnswer::Extended) => Sighting::Lives(ttl.as_duration()),
            Ok(NodeAnswer::NotMine) => Sighting::Missing,
            _ => Sighting::Unknown,
        };
        while round.standing() == Standing::Unknown
            && let Some((node, answer)) = answers.next().await
        {
            round.note(cluster.clock.now(), node, sighting(&answer));
            report.set(node, answer.unwrap_or_else(NodeAnswer::Failed));
        }
        let standing = round.standing();
        if let Standing::Held(_) = standing {
            let resource = resource.to_owned();
            let nodes = Arc::clone(&cluster.nodes);
            tokio::spawn(async move {
                match label {
                    Some(label) => labels::sign(&nodes, owner, &label, ttl.as_duration()).await,
                    None => labels::prolong(&nodes, owner, ttl.as_duration()).await,
                }
            });
            tokio::spawn(async move {
                while let Some((node, answer)) = answers.next().await {
                    round.note(cluster.clock.now(), node, sighting(&answer));
                }
                let forgotten = round.forgotten(cluster.clock.now());
                if forgotten.is_empty() || cluster.settings.mode == Mode::Classic {
                    return;
                }
                let restorations = forgotten.iter().map(|node| cluster.restore(node, &resource, owner, ttl));
                if join_all(restorations.collect::<Vec<_>>()).await.contains(&true) {
                    joins.call();
                }
            });
        }
        (standing, report)
    }
}

impl Cluster {
    /// Looks for keys whose owner `is_ours`. Writes nothing.
    pub(crate) async fn locate(
        self: &Arc<Self>,
        resource: &str,
        ttl: Ttl,
        mut is_ours: impl FnMut(Owner) -> bool,
    ) -> (Renewal, Report) {
        let (mut round, mut report) = (self.round(ttl), self.silence());
        let keys = Arc::new(self.keys(resource));
        let mut answers = self.fan_out(self.settings.quorum.all(), |node| holder(node, Arc::clone(&keys)));
        while round.standing() == Standing::Unknown
            && let Some((node, answer)) = answers.next().await
        {
            let (sighting, said) = match answer.unwrap_or_else(Err) {
                Ok(Some((owner, life))) if is_ours(owner) => (Sighting::Lives(life), NodeAnswer::Ready),
                Ok(_) => (Sighting::Missing, NodeAnswer::NotMine),
                Err(error) => (Sighting::Unknown, NodeAnswer::Failed(error)),
            };
            round.note(self.clock.now(), node, sighting);
            report.set(node, said);
        }
        (round, report)
    }

    /// Deletes the owner's keys. `token` is passed on to waiters as a hint.
    pub(crate) async fn surrender(self: &Arc<Self>, resource: &str, owner: Owner, token: u64) -> Report {
        let told = ReleaseNotice { best: token, process: self.common.notifications.process(owner) };
        let question =
            Arc::new(Question::telling(&Arc::new(self.keys(resource)), Request::Release { owner }, told));
        let (quorum, mut report) = (self.settings.quorum, self.silence());
        let mut answers = self.fan_out(quorum.all(), |node| {
            let asking = Arc::clone(&node).ask(Arc::clone(&question), None);
            let note = record_end(&self.common.layout, owner, RELEASED);
            // The tombstone is queued first, on the same connection.
            async move { join(node.query::<redis::Value>(&note), asking).await.1.answer }
        });
        while let Some((node, answer)) = answers.next().await {
            report.set(node, answer.unwrap_or_else(NodeAnswer::Failed));
            let count = |wanted| report.count(|answer| *answer == wanted);
            if quorum.verdict(count(NodeAnswer::Released), count(NodeAnswer::NotMine)) != Verdict::Pending {
                break;
            }
        }
        let open = report.iter().filter(|node| node.answer != NodeAnswer::Released).map(|node| node.node);
        let (mut open, cluster) = (open.collect::<NodeSet>(), Arc::clone(self));
        // A drain waits for the first round only.
        let mut tracked = Some(self.tasks.token());
        tokio::spawn(async move {
            for round in 0.. {
                while let Some((node, answer)) = answers.next().await {
                    if answer == Ok(NodeAnswer::Released)
                        || (answer == Ok(NodeAnswer::NotMine) && round >= DOUBTS)
                    {
                        open.remove(node);
                    }
                }
                drop(tracked.take());
                if open.is_empty() || round == RELEASE_ROUNDS {
                    return;
                }
                cluster.clock.sleep(RELEASE_BACKOFF.delay(round, 1.0)).await;
                answers = cluster.send(open, &question);
            }
        });
        report
    }

    /// Whether a node at which `report` shows the key missing remembers its release.
    pub(crate) async fn was_released(self: &Arc<Self>, owner: Owner, report: &Report) -> bool {
        let missing = report.iter().filter(|node| node.answer == NodeAnswer::NotMine).map(|node| node.node);
        let mut answers = self.fan_out(missing.collect(), |node| async move {
            let mut question = redis::pipe();
            question.cmd("GET").arg(tombstone(&node.common.layout, owner));
            node.query::<(Option<String>,)>(&question).await
        });
        while let Some((_, answer)) = answers.next().await {
            if let Ok(Ok((Some(how),))) = answer {
                return how == RELEASED;
            }
        }
        false
    }

    fn round(&self, ttl: Ttl) -> Renewal {
        Renewal::new(self.settings.quorum, self.settings.drift, self.settings.cap, ttl, self.clock.now())
    }

    fn send(self: &Arc<Self>, to: NodeSet, question: &Arc<Question>) -> Answers<NodeAnswer> {
        self.fan_out(to, |node| {
            let asking = node.ask(Arc::clone(question), None);
            async move { asking.await.answer }
        })
    }

    fn fan_out<T: Send + 'static, F>(
        self: &Arc<Self>,
        to: NodeSet,
        ask: impl Fn(Arc<Node>) -> F,
    ) -> Answers<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let answers = Answers::new();
        for id in to.iter() {
            let (cluster, node) = (Arc::clone(self), Arc::clone(&self.nodes[id.index()]));
            let asking = Box::pin(ask(Arc::clone(&node)));
            answers.push(Box::pin(async move { (id, cluster.within(&node, asking).await) }));
        }
        answers
    }
}

/// The owner and remaining life of a lock key.
async fn holder(node: Arc<Node>, keys: Arc<Keys>) -> Result<Option<(Owner, Duration)>, NodeError> {
    let mut question = redis::pipe();
    // The second read shows that the TTL was this owner's.
    question.cmd("GET").arg(&keys.lock).cmd("PTTL").arg(&keys.lock).cmd("GET").arg(&keys.lock);
    let (before, life, after): (Option<Vec<u8>>, i64, Option<Vec<u8>>) = node.query(&question).await?;
    let value = before.filter(|before| after.as_ref() == Some(before));
    let owner = value.and_then(|value| String::from_utf8(value).ok()?.parse().ok());
    Ok(owner.zip(u64::try_from(life).ok().map(Duration::from_millis)))
}
