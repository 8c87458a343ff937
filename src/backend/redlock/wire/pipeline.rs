//! Sorts the requests of a flush into pipelines, each of which is encoded once for all its nodes.

use std::sync::{Arc, OnceLock};

use futures_util::future::try_join_all;
use redis::{ErrorKind, RedisError, Value};

use super::batch::{Kind, Outcome, outcomes};
use super::cached_script::lacks_script;
use super::reply::{Answer, unexpected_reply};
use super::request::SessionRequest;
use crate::backend::redlock::transport::{Connection, Fault};
use crate::lease::report::{NodeAnswer, NodeError};
use crate::net::redis_error::explain;
use crate::proto::redlock::batch::{DECLINED, MAX_MEMBERS};
use crate::proto::{NodeId, NodeSet};

/// Requests of one class (releases, extensions or grants) that go to the same nodes in one flush.
#[derive(Debug)]
pub(crate) struct Pipeline {
    pub(crate) requests: Vec<Arc<SessionRequest>>,
    /// Two cached encodings: the usual one, and one without batches for a single node that restricts `INFO`.
    encodings: [OnceLock<Encoding>; 2],
}

#[derive(Debug, Default)]
struct Encoding {
    bytes: Vec<u8>,
    commands: Vec<PipelineCommand>,
}

/// One Redis command of a pipeline, and the range of requests that it carries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PipelineCommand {
    from: usize,
    to: usize,
    batch: Option<Kind>,
}

impl Pipeline {
    pub(crate) fn new(requests: Vec<Arc<SessionRequest>>) -> Arc<Self> {
        Arc::new(Self { requests, encodings: Default::default() })
    }

    /// Sorts a flush into pipelines. Releases come first, so that a client can acquire a lock that it has
    /// just released.
    pub(crate) fn pack(
        flush: &mut [(Arc<SessionRequest>, NodeSet)],
    ) -> impl Iterator<Item = (Arc<Self>, NodeSet)> {
        let class = |(request, to): &(Arc<SessionRequest>, NodeSet)| {
            (request.is_acquisition(), request.is_extension(), *to)
        };
        flush.sort_by_key(|request| (class(request), Kind::of(&request.0)));
        flush.chunk_by(move |one, other| class(one) == class(other)).map(|requests| {
            (Self::new(requests.iter().map(|(request, _)| Arc::clone(request)).collect()), requests[0].1)
        })
    }

    /// The first request. All others are of the same class.
    pub(crate) fn first(&self) -> &SessionRequest {
        &self.requests[0]
    }

    pub(crate) fn members(&self, command: PipelineCommand) -> &[Arc<SessionRequest>] {
        &self.requests[command.from..command.to]
    }

    /// Records the requests as queued on this connection, and returns their encoded commands. The caller must
    /// write them at once.
    pub(crate) fn queue(
        &self,
        node: NodeId,
        connection: &Connection,
        generation: u64,
    ) -> (&[u8], &[PipelineCommand]) {
        self.requests.iter().for_each(|request| request.queue(node, generation));
        // Do not batch if tokens must stay above the server's clock: only the script for one grant ensures
        // that.
        let info_denied =
            connection.info_access().is_denied_to_scripts() && self.first().keys.layout.is_bounded_by_clock();
        let encoding = self.encodings[usize::from(info_denied)].get_or_init(|| {
            let mut encoding = Encoding::default();
            let mut from = 0;
            let together = |one: &Arc<SessionRequest>, other: &Arc<SessionRequest>| {
                !info_denied && Kind::of(one).is_some_and(|kind| Some(kind) == Kind::of(other))
            };
            for members in self.requests.chunk_by(together).flat_map(|run| run.chunks(MAX_MEMBERS)) {
                let batch = if members.len() > 1 { Kind::of(&members[0]) } else { None };
                let encoded = batch.map_or_else(
                    || members[0].command(info_denied, false),
                    |kind| kind.command(members, false),
                );
                encoded.write_packed_command(&mut encoding.bytes);
                encoding.commands.push(PipelineCommand { from, to: from + members.len(), batch });
                from += members.len();
            }
            encoding
        });
        (&encoding.bytes, &encoding.commands)
    }

    /// Decodes the reply to one command. `None` if that needs further commands.
    pub(crate) fn read(&self, command: PipelineCommand, reply: &Value) -> Option<Vec<Answer>> {
        let members = self.members(command);
        if command.batch.is_none() {
            return Some(vec![members[0].read(reply, false)?]);
        }
        let mut answers = Vec::with_capacity(members.len());
        for (outcome, member) in outcomes(members, reply)?.zip(members) {
            answers.push(match outcome {
                Outcome::Usual(answer) => answer,
                Outcome::Reply(reply) => member.read(reply, false)?,
                Outcome::Declined => return None,
            });
        }
        Some(answers)
    }

    /// Decodes the reply to one command, and sends any further commands that are needed. Fails only if the
    /// connection does. `again`: the command was resent.
    pub(crate) async fn conclude(
        &self,
        command: PipelineCommand,
        (node, connection): (NodeId, &Connection),
        mut reply: Value,
        again: bool,
    ) -> Result<Vec<Answer>, RedisError> {
        let members = self.members(command);
        let conclude =
            |member, outcome, failure| conclude(member, (node, connection), outcome, failure, again);
        let Some(kind) = command.batch else {
            return Ok(vec![conclude(&members[0], Outcome::Reply(&reply), None).await?]);
        };
        if lacks_script(&reply) {
            members.iter().for_each(|member| member.mark_unordered(node));
            match members[0].handshake_before_loading(node, connection).await {
                Ok(()) => {
                    reply = connection.execute(&kind.command(members, true).get_packed_command()).await?
                }
                Err(error) => return Ok(vec![refusal(error)?; members.len()]),
            }
        }
        let outcomes: Vec<_> = match outcomes(members, &reply) {
            Some(outcomes) => outcomes.collect(),
            // Send each member singly, because the error may concern only one, such as a key that the ACL
            // denies.
            None if matches!(reply, Value::Int(DECLINED) | Value::ServerError(_)) => {
                members.iter().map(|_| Outcome::Declined).collect()
            }
            None => return Ok(vec![Answer::voided(unexpected_reply(&reply)); members.len()]),
        };
        let failure = reply.clone().extract_error().err();
        let members = members.iter().zip(outcomes);
        let answers: Vec<_> =
            members.map(|(member, outcome)| conclude(member, outcome, failure.as_ref())).collect();
        try_join_all(answers).await
    }
}

/// `failure`: the error of the member's batch.
async fn conclude(
    member: &SessionRequest,
    (node, connection): (NodeId, &Connection),
    outcome: Outcome<'_>,
    failure: Option<&RedisError>,
    again: bool,
) -> Result<Answer, RedisError> {
    let reply = match outcome {
        Outcome::Usual(answer) => return Ok(answer),
        Outcome::Reply(reply) => reply.clone(),
        Outcome::Declined => member.send_singly(node, connection, false).await?,
    };
    let again = again && failure.is_none();
    let answer = member.conclude((node, connection), reply, again).await.or_else(refusal)?;
    Ok(match (failure, &answer.answer) {
        // The batch failed after it had set this key, and possibly before it had raised the counter.
        (Some(failure), NodeAnswer::Failed(NodeError::SameServer(None))) => {
            Answer::voided(explain(failure, true))
        }
        _ => answer,
    })
}

/// Converts a server error to a failed answer. A connection error stays an error.
fn refusal(fault: Fault) -> Result<Answer, RedisError> {
    match fault {
        Fault::Redis(error) if matches!(error.kind(), ErrorKind::Io | ErrorKind::Parse) => Err(error),
        fault => Ok(Answer::failed(fault.into())),
    }
}
