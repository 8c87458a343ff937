//! Finds a working session for a call, limits the time of its requests, and reports their failures.

use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::future::{FutureExt as _, join_all};
use tokio::time::error::Elapsed;
use zookeeper_client::Error;

use super::connect::{open, probe};
use super::errors::{is_connection_loss, node_error};
use super::lookup::MAX_LOOKUP;
use super::pool::{Attempt, Pools};
use super::session::Session;
use super::timeouts;
use crate::backend::queue::QueueError;
use crate::backend::queue::endpoint::split;
use crate::lease::clock::Clock;
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::net::connect::{Connecting, Network};
use crate::proto::{NodeId, Timestamp, Ttl};
use crate::sync::Mutex;

/// Listing a missing znode tests a connection, and needs no permission.
const NO_ZNODE: &str = "/redfence-connection-test";

#[derive(Debug)]
pub(super) struct Sessions {
    servers: Vec<String>,
    connect: String,
    chroot: String,
    node_timeout: Duration,
    clock: Arc<dyn Clock>,
    network: Arc<Network>,
    pools: Mutex<Pools>,
}

/// The children of a znode, and the session that read them.
type Listed = (Arc<Session>, Vec<String>);

impl Sessions {
    pub(super) fn new(
        servers: Vec<String>,
        chroot: &str,
        node_timeout: Duration,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let connect = servers.join(",");
        let network = Network::new(node_timeout, Arc::default(), Arc::clone(&clock));
        Self {
            servers,
            connect,
            network,
            chroot: chroot.to_owned(),
            node_timeout,
            clock,
            pools: Mutex::default(),
        }
    }

    pub(super) fn servers(&self) -> &[String] {
        &self.servers
    }

    /// The network, and `host:port` of an entry in the list.
    pub(super) fn server(&self, member: usize) -> Option<(&Network, &str)> {
        Some((&self.network, self.servers.get(member)?))
    }

    pub(super) fn connect_to(
        &self,
        member: usize,
        only: Option<SocketAddr>,
    ) -> Option<(&Network, Connecting<'_>)> {
        let (host, port) = split(self.servers.get(member)?);
        let choose = move |all| Ok(only.map_or(all, |address| vec![address]));
        let stream = self.network.tcp_to(host, port, choose).map(|opened| match opened {
            Ok((stream, _)) => Ok(Box::new(stream) as _),
            Err(error) => Err(NodeError::Unreachable(error.to_string())),
        });
        Some((&self.network, Box::pin(stream)))
    }

    pub(super) fn node_timeout(&self) -> Duration {
        self.node_timeout
    }

    pub(super) fn clock(&self) -> &dyn Clock {
        self.clock.as_ref()
    }

    /// The deadline of a request that starts now: after `limit`, but at most the node timeout.
    pub(super) fn deadline(&self, limit: Duration) -> Timestamp {
        self.clock.now() + limit.min(self.node_timeout)
    }

    /// If any server is given by host name, waits until a session is open.
    pub(super) async fn connect(&self, ttl: Ttl, limit: Duration) -> Result<(), Report> {
        if self.servers.iter().all(|server| server.parse::<std::net::SocketAddr>().is_ok()) {
            return Ok(());
        }
        let class = timeouts::class(ttl.as_duration());
        let started = self.clock.now();
        let opened = tokio::time::timeout(limit, Box::pin(self.prepare(class))).await;
        let Err(error) = opened.unwrap_or(Err(Error::Timeout)) else { return Ok(()) };
        Err(self
            .report(&error, "", self.deadline(limit.saturating_sub(self.clock.now().since(started))))
            .await)
    }

    /// The node timeout of a call leaves no room for a slow lookup, so a session with slow names is tested
    /// here, and replaced if it is dead.
    async fn prepare(&self, class: Duration) -> Result<(), Error> {
        let opening = || self.pools().current().session(class, || self.attempt(class));
        let session = self.with_lookups(opening()).await?;
        if session.members.lookup_time() > self.node_timeout / 5 {
            self.with_lookups(self.read_or_replace(session, NO_ZNODE)).await?;
            // Get the session again: one opened with cached addresses is retired as soon as a lookup gives
            // others.
            self.with_lookups(opening()).await?;
        }
        Ok(())
    }

    /// Allows the node timeout, and in addition the time for our lookups and those of the client library.
    async fn with_lookups<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.network.setup.timeout(self.node_timeout + MAX_LOOKUP, work).await.unwrap_or(Err(Error::Timeout))
    }

    /// Returns a session for this TTL that is not known to have ended.
    pub(super) async fn get(&self, ttl: Ttl, deadline: Timestamp) -> Result<Arc<Session>, QueueError> {
        let class = timeouts::class(ttl.as_duration());
        let opening = self.pools().current().session(class, || self.attempt(class));
        match self.within(deadline, opening).await {
            Ok(session) => Ok(session),
            Err(error) => Err(self.failed(&error, "", deadline).await),
        }
    }

    /// Lists `path` as the first request of a call, on a new session if `session` is silent or has ended.
    /// The call must continue on the session that is returned. It has written nothing yet, so it leaves
    /// nothing behind on the other.
    pub(super) async fn first_read(
        &self,
        session: Arc<Session>,
        path: &str,
        deadline: Timestamp,
    ) -> Result<Listed, Error> {
        self.within(deadline, self.read_or_replace(session, path)).await
    }

    async fn read_or_replace(&self, session: Arc<Session>, path: &str) -> Result<Listed, Error> {
        let on_spare = async {
            session.silent_for(self.node_timeout / 5).await;
            self.read_on_spare(&session, path).await
        };
        let reply = tokio::select! {
            biased;
            reply = session.children(path) => reply,
            Ok(listed) = on_spare => return Ok(listed),
        };
        match reply {
            Err(error)
                if session.has_ended()
                    || is_connection_loss(&error)
                    || matches!(error, Error::UnexpectedError(_)) =>
            {
                self.retire(&session);
                self.read_on_spare(&session, path).await
            }
            reply => Ok((Arc::clone(&session), reply?)),
        }
    }

    async fn read_on_spare(&self, old: &Arc<Session>, path: &str) -> Result<Listed, Error> {
        let spare = self.pools().current().spare(old, || self.attempt(old.timeout().requested));
        let session = spare.clone().await?;
        self.pools().current().replace(old, spare);
        let names = session.children(path).await?;
        Ok((session, names))
    }

    fn attempt(&self, class: Duration) -> Attempt {
        open(Arc::clone(&self.network), self.servers.clone(), self.chroot.clone(), class, self.node_timeout)
            .boxed()
    }

    /// Keeps later calls from using a session that has failed.
    pub(super) fn retire(&self, session: &Arc<Session>) {
        self.pools().current().retire(session);
    }

    fn pools(&self) -> MutexGuard<'_, Pools> {
        self.pools.lock()
    }

    /// Awaits a request for four fifths of the time until `deadline`, which leaves time to probe the servers.
    /// A request that times out may still be executed.
    pub(super) async fn within<T>(
        &self,
        deadline: Timestamp,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let remaining = deadline.since(self.clock.now()) * 4 / 5;
        tokio::time::timeout(remaining, request).await.unwrap_or(Err(Error::Timeout))
    }

    /// A path including the chroot, as other tools take it.
    pub(super) fn absolute(&self, path: &str) -> String {
        format!("{}{path}", self.chroot)
    }

    /// An error that every server would report.
    pub(super) fn report_for_all(&self, error: NodeError) -> QueueError {
        QueueError::Failed(self.ensemble_report(error))
    }

    fn ensemble_report(&self, error: NodeError) -> Report {
        let address = self.connect.clone();
        let answer = NodeAnswer::Failed(error);
        Report::from_iter([NodeReport { node: NodeId::new(0), address, answer }])
    }

    /// Builds the report for an error about `path`. The client library does not say which server it used, so
    /// an error reply is attributed to the whole ensemble. Without a reply, each server is probed.
    pub(super) async fn failed(&self, error: &Error, path: &str, deadline: Timestamp) -> QueueError {
        QueueError::Failed(self.report(error, path, deadline).await)
    }

    async fn report(&self, error: &Error, path: &str, deadline: Timestamp) -> Report {
        let error = node_error(error, &self.absolute(path));
        if error.is_refusal() {
            return self.ensemble_report(error);
        }
        let limit = deadline.since(self.clock.now()).min(self.node_timeout / 5);
        let probes = self.servers.iter().map(|server| async move {
            let mut probing = Box::pin(probe(&self.network, server));
            let probed = tokio::time::timeout(limit, &mut probing).await;
            probed.or_else(|elapsed| {
                self.network
                    .setup
                    .pending_for(split(server).0)
                    .map(|step| Some(NodeError::Unreachable(step)))
                    .ok_or(elapsed)
            })
        });
        let probed = join_all(probes).await;
        // A probe that the caller's deadline cut short does not show that the server has failed.
        let no_reply = match limit < self.node_timeout / 10 {
            true => NodeAnswer::Silent,
            false => NodeAnswer::Failed(NodeError::NoAnswer(
                "the server accepts connections but does not respond".to_owned(),
            )),
        };
        let node_report =
            |(index, (address, probed)): (usize, (&String, Result<Option<NodeError>, _>))| NodeReport {
                node: NodeId::new(index),
                address: address.clone(),
                answer: match probed {
                    Ok(probed) => NodeAnswer::Failed(probed.unwrap_or_else(|| error.clone())),
                    Err(Elapsed { .. }) => no_reply.clone(),
                },
            };
        self.servers.iter().zip(probed).enumerate().map(node_report).collect()
    }
}
