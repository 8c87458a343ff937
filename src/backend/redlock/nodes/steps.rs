//! The commands of a rejoin and of an operator, carried out on one Redis node.

use std::sync::Arc;

use redis::{FromRedisValue, ToRedisArgs, Value};
use tracing::Instrument;

use super::node::Node;
use crate::backend::redlock::transport::{Connection, Fault, InfoAccess};
use crate::backend::redlock::wire::handshake::{self, HandshakeReply, TRUSTED};
use crate::backend::write_check::WriteCheck;
use crate::lease::report::NodeError;
use crate::proto::Request;
use crate::proto::connection::servers::{Departures, Identity};
use crate::proto::node::lua::Script;
use crate::proto::rejoin::{Command, Entry, History, Kind, Lineage, Page, Response, Seating};
use crate::proto::values::Ending;
use crate::spans;

/// Names in one page: a few milliseconds of a node's time.
const PAGE: usize = 1_000;

/// The remaining quarantine, the cursor, and the key, value and remaining TTL of each entry.
type RawPage = (u64, Option<String>, Vec<(String, String, u64)>);

impl Node {
    /// Executes one command of a rejoin. It is never resent, because a delayed copy could arrive during a
    /// later step. A command that moves a node to a new epoch or admits it records `lineage`, and a probe
    /// also returns the node's history. `round` is the number of departures when the run began (`R29`).
    pub(crate) async fn execute(
        self: &Arc<Self>,
        command: Command,
        lineage: Option<Lineage>,
        round: Departures,
    ) -> Result<(Response, Option<History>), NodeError> {
        let purpose = (&command, round);
        let response = match command.clone() {
            Command::Probe => {
                let probing = |connection, _| async move {
                    let HandshakeReply { probe, history, .. } = self.handshake(&connection).await?;
                    self.check_join(&connection, round, |identity| {
                        identity.joins(probe.record.epoch.is_some())
                    })?;
                    Ok::<_, Fault>((Response::Probed(probe), Some(history)))
                };
                return Ok(self.link.with_connection(probing).await?);
            }
            Command::Join { request, seating } => {
                let (name, mut step) = join_step(request, seating);
                step.extend(lineage.map(|lineage| lineage.to_string()));
                let span = spans::request("redis", &self.address, name);
                let value: Value = self.step(purpose, Script::Join, (name, step)).instrument(span).await?;
                Response::Probed(HandshakeReply::read(&value)?.probe)
            }
            Command::Read { epoch, claimed, after } => {
                let step = (if claimed { "review" } else { "read" }, epoch, PAGE, after.unwrap_or_default());
                let mut page: Option<RawPage> = self.step(purpose, Script::Copy, &step).await?;
                // A node refuses to be read while its index lacks the leases of older clients.
                if page.is_none() && self.convert().await? {
                    page = self.step(purpose, Script::Copy, &step).await?;
                }
                page.map_or(Ok(Response::Failed), |page| self.decode(page).map(Response::Page))?
            }
            Command::Write { epoch, quarantine, entries } => {
                let entries: Vec<_> = entries.into_iter().map(|entry| self.encode(entry)).collect();
                let written: Option<u8> =
                    self.step(purpose, Script::Copy, ("write", epoch, quarantine, entries)).await?;
                written.map_or(Response::Failed, |_| Response::Written)
            }
        };
        Ok((response, None))
    }

    /// What a probe would return, without writing anything.
    pub(crate) async fn peek(self: &Arc<Self>) -> Result<HandshakeReply, NodeError> {
        self.peek_with(true).await
    }

    /// With `may_audit`, this also checks the server's settings if that is due.
    pub(crate) async fn peek_with(self: &Arc<Self>, may_audit: bool) -> Result<HandshakeReply, NodeError> {
        let peeking = |connection, _| async move {
            let handshake = handshake::peek(&connection, &self.context.layout).await?;
            self.observe(&connection, &handshake)?;
            if may_audit {
                self.audit_if_due(&connection, Some(&handshake));
            }
            Ok::<_, Fault>(handshake)
        };
        let handshake = self.link.repeatable(None, peeking).await?;
        self.unusable_reason().map_or(Ok(handshake), Err)
    }

    /// Fails if the server refuses writes, as when its memory or disk is full or it lacks replicas.
    /// Changes nothing, because the key never exists.
    pub(crate) async fn check_writable(&self, check: WriteCheck) -> Result<(), NodeError> {
        let replicated = |connection: Connection, _| async move {
            let Some(replicas) = connection.replicas() else { return Ok(()) };
            replicas.acknowledge(&mut connection.clone()).await
        };
        self.link.repeatable(None, replicated).await?;
        match self.query::<()>(("SET", self.context.layout.placeholder_keys().lock, "", "XX")).await {
            // Classic mode needs no permission for that key.
            Err(error @ NodeError::Denied(_))
                if check == WriteCheck::User && self.context.layout.is_fenced =>
            {
                Err(error)
            }
            Err(error) if !error.is_permanent() => Err(error),
            _ => Ok(()),
        }
    }

    /// Raises the token floor, and can declare restarts safe. Returns false if the node has no vote.
    pub(crate) async fn amend(self: &Arc<Self>, floor: u64, trust_restarts: bool) -> Result<bool, NodeError> {
        let call =
            ("EVAL", Script::Amend.text(), 1, &self.context.layout.record, floor, u8::from(trust_restarts));
        // Perform the handshake first, so that an earlier restart is detected before restarts become trusted.
        let amending = |connection, _| async move {
            self.handshake(&connection).await?;
            self.unusable_reason().map_or(Ok(()), Err)?;
            Ok::<_, Fault>(connection.query(call).await?)
        };
        Ok(self.link.with_connection(amending).await?)
    }

    /// Runs a script that begins with the handshake.
    async fn step<T: FromRedisValue>(
        self: &Arc<Self>,
        (command, round): (&Command, Departures),
        script: Script,
        step: impl ToRedisArgs,
    ) -> Result<T, NodeError> {
        let send = |connection: Connection, _| async move {
            // Where scripts cannot call INFO, the client must first read the incarnation on this connection.
            if *connection.info_access() != InfoAccess::Scripts || connection.identity() == Identity::Unknown
            {
                self.handshake(&connection).await?;
            }
            self.check_join(&connection, round, |identity| identity.permits(command))?;
            Ok::<_, Fault>(
                handshake::step(&connection, &self.context.layout, self.context.upgrade_nodes, script, step)
                    .await?,
            )
        };
        Ok(self.link.with_connection(send).await?)
    }

    /// Fails unless a join may use the server of this connection.
    fn check_join(
        &self,
        connection: &Connection,
        round: Departures,
        is_usable: impl FnOnce(Identity) -> bool,
    ) -> Result<(), NodeError> {
        let identities = &self.context.identities;
        let identity = connection.identity();
        if self.context.layout.is_fenced && !is_usable(identity) {
            return Err(identities.error(identity));
        }
        identities.check_round(self.id, round)
    }

    fn decode(&self, (quarantine, next, entries): RawPage) -> Result<Page, NodeError> {
        let entry = |(key, value, remaining_ttl): (String, String, u64)| match self
            .context
            .layout
            .ended_owner(&key)
        {
            Some(owner) => {
                let ending =
                    if value == Ending::Released.as_str() { Ending::Released } else { Ending::Broken };
                Ok(Entry { kind: Kind::Tombstone(ending), owner, remaining_ttl })
            }
            None => match value.parse() {
                Ok(owner) => Ok(Entry { kind: Kind::Lease(key), owner, remaining_ttl }),
                Err(_) => Err(NodeError::Damaged(format!("the index lists {key}, which is no lease"))),
            },
        };
        Ok(Page { entries: entries.into_iter().map(entry).collect::<Result<_, _>>()?, next, quarantine })
    }

    fn encode(&self, Entry { kind, owner, remaining_ttl }: Entry) -> (String, String, u64) {
        match kind {
            Kind::Lease(key) => (key, owner.to_string(), remaining_ttl),
            Kind::Tombstone(ending) => {
                (self.context.layout.tombstone(owner), ending.as_str().to_owned(), remaining_ttl)
            }
        }
    }
}

/// The name and arguments of a step of [`Script::Join`].
fn join_step(request: Request, seating: Option<Seating>) -> (&'static str, Vec<String>) {
    let (name, numbers, restarts) = match request {
        Request::Claim { epoch } => ("claim", vec![epoch], None),
        Request::Begin { epoch } => ("begin", vec![epoch], None),
        Request::Raise { from, epoch } => ("raise", vec![from, epoch], None),
        Request::Forget { from } => ("forget", vec![from], None),
        Request::Admit { epoch, floor, terms } => {
            let restarts = if terms.trusts_restarts { TRUSTED } else { "checked" };
            ("admit", vec![epoch, floor, terms.cluster, terms.nodes.into(), terms.longest], Some(restarts))
        }
        Request::Handshake { .. } => ("greet", Vec::new(), None),
    };
    let seating = seating.map_or_else(String::new, |seating| seating.to_string());
    (name, numbers.iter().map(u64::to_string).chain(restarts.map(str::to_owned)).chain([seating]).collect())
}
