//! Sends one pipeline to one node, and checks which of the replies may count.
//!
//! Most pipelines need no step before or after their commands, and the driver writes them directly. The
//! others run as futures, which connect, perform the handshake, resend the pipeline, or wait for replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use redis::{RedisError, Value};

use super::node::Node;
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::{Answer, Pipeline, PipelineCommand, SessionRequest};
use crate::lease::report::{NodeAnswer, NodeError};
use crate::net::redis_error::explain;
use crate::proto::connection::patience::Admission;
use crate::proto::node::keys::NODE_RECORD;
use crate::proto::node::lua::Script;
use crate::proto::redlock::Reply;
use crate::proto::{Timestamp, Ttl};

/// Index entries that one sweep examines: twice as many as are added between two sweeps.
const SWEEP_SIZE: usize = 512;

pub(crate) struct NodePipeline {
    node: Arc<Node>,
    pub(crate) pipeline: Arc<Pipeline>,
    began: Timestamp,
    admission: Admission,
    /// The longest of its requests.
    patience: Option<Duration>,
}

impl Drop for NodePipeline {
    fn drop(&mut self) {
        self.node.traffic.lock().leave();
    }
}

impl NodePipeline {
    pub(crate) fn new(node: &Arc<Node>, pipeline: &Arc<Pipeline>, now: Timestamp) -> Arc<Self> {
        let longest = pipeline.requests.iter().filter_map(|request| request.ttl()).max();
        node.context.max_ttl_ms.fetch_max(longest.map_or(0, Ttl::as_millis), Ordering::Relaxed);
        let patience = pipeline.requests.iter().filter_map(|request| request.patience).max();
        let admission = match node.traffic.lock().enter(now, node.context.limits.idle_reply) {
            // A release is never resent here. Its session repeats it, and can interpret the second reply.
            Admission::AfterPause if pipeline.first().is_release() => Admission::Send,
            // Acquisitions that have timed out must not crowd extensions out. Each lease has one in flight.
            Admission::Refuse if patience.is_some() => Admission::Send,
            admission => admission,
        };
        Arc::new(Self {
            node: Arc::clone(node),
            pipeline: Arc::clone(pipeline),
            began: now,
            admission,
            patience,
        })
    }

    /// Whether the pipeline can be written to this connection at once.
    pub(crate) fn is_direct(&self, connection: &Connection, generation: u64) -> bool {
        self.admission == Admission::Send
            && self.patience.is_none()
            && self.node.has_current_handshake(generation, self.began)
            && self.node.counts(connection)
            && connection.replicas().is_none()
            && !connection.is_superseded()
            && !connection.has_ended()
    }

    /// The answers to one command that was written directly, unless they need [`conclude`](Self::conclude).
    pub(crate) fn read(
        &self,
        command: PipelineCommand,
        reply: &Result<Value, RedisError>,
    ) -> Option<Vec<Answer>> {
        let answers = self.pipeline.read(command, reply.as_ref().ok()?)?;
        let epoch = self.node.epoch().get().unwrap_or(0);
        let is_plain = self.node.unusable_reason().is_none()
            && self.node.grant_refusal().is_none()
            && !answers.iter().any(|answer| self.is_unconfirmed(answer, epoch));
        is_plain.then(|| self.record_answers(self.pipeline.members(command), answers))
    }

    pub(crate) fn conclude(
        self: Arc<Self>,
        command: PipelineCommand,
        connection: Connection,
        reply: Result<Value, RedisError>,
    ) -> BoxFuture<'static, Vec<Answer>> {
        Box::pin(async move {
            let members = self.pipeline.members(command);
            let answers = async {
                let answers =
                    self.pipeline.conclude(command, (self.node.id, &connection), reply?, false).await?;
                self.validate(&connection, answers).await
            };
            let failed = |error| vec![Answer::failed(explain(&error, true)); members.len()];
            self.record_answers(members, answers.await.unwrap_or_else(failed))
        })
    }

    /// Sends the pipeline, with all steps that it needs. An error becomes the answer to each request.
    pub(crate) fn send(self: Arc<Self>) -> BoxFuture<'static, Vec<Answer>> {
        Arc::clone(&self.node.context.executor).run(Box::pin(async move {
            let answers = match self.admission {
                Admission::Refuse => {
                    let text = "unresponsive, with earlier requests still pending";
                    return self.failed(NodeError::Unreachable(text.into()));
                }
                Admission::Send if self.patience.is_none() => {
                    self.send_once(false).await.unwrap_or_else(|failure| self.failed(failure))
                }
                Admission::Send | Admission::AfterPause => Box::pin(self.send_and_resend()).await,
            };
            self.record_answers(&self.pipeline.requests, answers)
        }))
    }

    fn failed(&self, error: impl Into<NodeError>) -> Vec<Answer> {
        vec![Answer::failed(error.into()); self.pipeline.requests.len()]
    }

    /// If no reply comes soon, sends again on a new connection, and still reads the old one.
    async fn send_and_resend(&self) -> Vec<Answer> {
        let node = &self.node;
        let is_idle = self.admission == Admission::AfterPause;
        let send = |again| Box::pin(self.send_once(again));
        let (answers, is_repeated) = node.link.resending(is_idle, self.patience, send).await;
        let answers = answers.unwrap_or_else(|failure| self.failed(failure));
        match is_repeated && self.pipeline.first().was_sent(node.id) {
            true => answers.into_iter().map(Answer::resent).collect(),
            false => answers,
        }
    }

    async fn send_once(&self, again: bool) -> Result<Vec<Answer>, Fault> {
        let node = &self.node;
        let first = self.pipeline.first();
        let send = |connection: Connection, generation| async move {
            node.handshake_if_due(&connection, generation, self.began, first.is_acquisition()).await?;
            self.refusal().map_or(Ok(()), Err)?;
            // Check the primary before sending, so that no key is left on a server that may have been
            // replaced.
            if first.is_acquisition()
                && let Some(replicas) = connection.replicas()
            {
                Box::pin(replicas.check_still_primary(&mut connection.clone())).await?;
            }
            let (bytes, commands) = self.pipeline.queue(node.id, &connection, generation);
            let replies = commands.iter().zip(connection.execute_all(bytes, commands.len()).await?);
            let conclude = |(command, reply): (&PipelineCommand, _)| {
                self.pipeline.conclude(*command, (node.id, &connection), reply, again)
            };
            let answers = try_join_all(replies.map(conclude).collect::<Vec<_>>()).await?.concat();
            let answers = self.validate(&connection, answers).await?;
            Box::pin(self.replicated(connection, answers)).await
        };
        node.link.with_patience(self.patience, send).await
    }

    /// Why the node may not serve these requests.
    fn refusal(&self) -> Option<NodeError> {
        let first = self.pipeline.first();
        if first.is_release() {
            return None;
        }
        if first.is_extension() {
            return self.node.unusable_reason();
        }
        self.node.unusable_reason().or_else(|| self.node.grant_refusal())
    }

    fn is_unconfirmed(&self, answer: &Answer, epoch: u64) -> bool {
        matches!(answer.reply, Reply::Vote(vote) if vote.epoch != epoch)
            && self.pipeline.first().is_acquisition()
    }

    /// Voids the answers that must not count. Any answer counts only if its server does not also serve
    /// another node (`R29`). A grant also needs a handshake from its own epoch, which shows the node's
    /// cluster.
    async fn validate(
        &self,
        connection: &Connection,
        mut answers: Vec<Answer>,
    ) -> Result<Vec<Answer>, RedisError> {
        let node = &self.node;
        let known = self.node.epoch().get().unwrap_or(0);
        // Check the server again: the request may have been sent before the handshake's result was known.
        if answers.iter().any(Answer::is_counted)
            && let Err(error) = node.check_server(connection).await.map_err(NodeError::from)
        {
            answers.iter_mut().for_each(|answer| answer.discount(&error));
        }
        if let Some(refusal) = self.refusal() {
            void(&mut answers, &refusal);
        }
        if !answers.iter().any(|answer| self.is_unconfirmed(answer, known)) {
            return Ok(answers);
        }
        let handshake = match Box::pin(node.handshake(connection)).await {
            Err(Fault::Redis(error)) if error.code().is_none() => return Err(error),
            handshake => handshake.map_err(NodeError::from),
        };
        let empty_votes = node.context.settings.mutants.name() == Some("empty-votes");
        for answer in answers.iter_mut().filter(|answer| self.is_unconfirmed(answer, known)) {
            let agrees = |epoch| empty_votes || !self.is_unconfirmed(answer, epoch);
            let refused = match &handshake {
                Ok(handshake) if agrees(handshake.probe.record.epoch.unwrap_or(0)) => self.refusal(),
                Ok(_) => Some(NodeError::Other("the node changed its epoch during the grant".into())),
                Err(error) => Some(error.clone()),
            };
            refused.into_iter().for_each(|error| *answer = Answer::voided(error));
        }
        Ok(answers)
    }

    /// Waits for the node's replicas, and voids the answers if that fails. A grant, an extension, a check or
    /// a tombstone counts only if it would survive a failover, or is known to precede any failover (`R19`).
    ///
    /// An extension fails instead if its connection has died meanwhile, so that it is resent.
    async fn replicated(
        &self,
        connection: Connection,
        mut answers: Vec<Answer>,
    ) -> Result<Vec<Answer>, Fault> {
        let Some(replicas) = connection.replicas() else { return Ok(answers) };
        if !answers.iter().any(counts) {
            return Ok(answers);
        }
        // An extension that found a longer TTL wrote nothing. Another connection wrote that TTL, and `WAIT`
        // covers only this connection's writes and what precedes them, so a dummy write is needed.
        let wrote_nothing =
            |(request, answer): (&Arc<SessionRequest>, &Answer)| match (answer.reply, request.ttl()) {
                (Reply::Held { remaining_ttl, .. }, Some(ttl)) => remaining_ttl > ttl.as_millis(),
                // The reply in classic mode does not tell.
                (Reply::Extended, _) => true,
                _ => false,
            };
        let writes = self.pipeline.first().is_extension()
            && self.pipeline.requests.iter().zip(&answers).any(wrote_nothing);
        let acknowledged = async {
            if writes {
                let key = self.node.context.layout.own(format_args!("replicated:{{{NODE_RECORD}}}"));
                connection
                    .query::<()>(("SET", key, 1, "PX", 1_000))
                    .await
                    .map_err(|error| explain(&error, true))?;
            }
            replicas.acknowledge(&mut connection.clone()).await
        };
        if let Err(error) = acknowledged.await {
            if self.pipeline.first().is_extension()
                && matches!(error, NodeError::NoAnswer(_))
                && connection.has_ended()
            {
                return Err(error.into());
            }
            void(&mut answers, &error);
        }
        Ok(answers)
    }

    /// Notes what the answers say about the node.
    fn record_answers(&self, requests: &[Arc<SessionRequest>], answers: Vec<Answer>) -> Vec<Answer> {
        let node = &self.node;
        let now = self.node.context.clock.now();
        let mut answered = false;
        let mut granted = 0;
        for (request, Answer { reply, answer, .. }) in requests.iter().zip(&answers) {
            #[cfg(feature = "metrics")]
            // A panic of the user's recorder must not end the driver.
            drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                self.measure(request, answer, now);
            })));
            answered |= !matches!(answer, NodeAnswer::Failed(error) if !error.is_refusal());
            if let NodeAnswer::Failed(
                NodeError::Replica(_) | NodeError::NewerFormat(_) | NodeError::Other(_),
            ) = answer
            {
                node.handshake_state().handshakes.invalidate();
            }
            if matches!(reply, Reply::Vote(_) | Reply::Held { .. } | Reply::Ended { .. }) {
                granted = granted.max(request.ttl().map_or(0, Ttl::as_millis));
                if request.sweeps() && node.context.layout.is_fenced {
                    node.context.tasks.spawn(sweep(Arc::clone(node)));
                }
            }
        }
        node.traffic.lock().note(answered, now);
        node.handshake_state().remembered.granted(granted);
        answers
    }

    /// Only the reply to a grant or a confirm round shows that the node votes. Any failure counts as a
    /// missing vote.
    #[cfg(feature = "metrics")]
    fn measure(&self, request: &SessionRequest, answer: &NodeAnswer, now: Timestamp) {
        use crate::metrics;
        let Node { id, context, .. } = &*self.node;
        match answer {
            // A key that holds other data is not a failure of the node.
            NodeAnswer::Failed(error) if !matches!(error, NodeError::NotALock(_)) => {
                metrics::failed("redlock", *id, error.kind());
                return context.votes.note(*id, false);
            }
            _ if request.is_acquisition() => context.votes.note(*id, *answer != NodeAnswer::Empty),
            _ => {}
        }
        metrics::answered("redlock", *id, now.since(self.began));
    }
}

/// Whether an answer adds to a quorum.
fn counts(answer: &Answer) -> bool {
    matches!(answer.reply, Reply::Vote(_) | Reply::Held { .. } | Reply::Ended { .. } | Reply::Extended)
}

fn void(answers: &mut [Answer], error: &NodeError) {
    answers
        .iter_mut()
        .filter(|answer| counts(answer))
        .for_each(|answer| *answer = Answer::voided(error.clone()));
}

async fn sweep(node: Arc<Node>) {
    let layout = &node.context.layout;
    let sweep = ("EVAL", &*layout.get(Script::Sweep).text, 1, &layout.record, SWEEP_SIZE);
    if let Err(error) = node.query::<Value>(sweep).await {
        tracing::debug!(node = %node.address, %error, "the index was not swept");
    }
}
