//! The members of one etcd cluster, each with its own connection.
//!
//! The client library picks a member at random, so with one of three frozen, every third request would hang.
//! Here a request goes to the member that replied last. After a share of the timeout it also goes to the
//! next, and the first to reply is preferred from then on. Every request must therefore be safe to repeat.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{Client, Error};
use futures_util::future::{TryFutureExt, select_ok};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::dialer::{Dialer, share_user};
use super::errors::MemberError;
use super::member::{Member, MemberUrl};
use crate::backend::config::BackendConfig;
use crate::backend::queue::endpoint::AddressFormat;
use crate::backend::queue::first_error;
use crate::lease::clock::Clock;
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::net::connect::{Connecting, Executor, Network};
use crate::proto::{NodeId, Timestamp};
use crate::sync::Mutex;

#[derive(Debug)]
pub(super) struct Members {
    urls: Vec<MemberUrl>,
    /// The member that replied last.
    preferred: Mutex<Option<Member>>,
    node_timeout: Duration,
    /// Whether connecting involves a name lookup, TLS or a credentials provider.
    has_slow_steps: bool,
    clock: Arc<dyn Clock>,
}

/// A request that was sent to one member. A report lists only these members.
struct SentRequest {
    member: Member,
    since: Timestamp,
    /// `None` while the member has not replied.
    reported_error: Option<NodeError>,
}

/// The request succeeded on no member.
#[derive(Debug)]
pub(super) struct Failed {
    report: Report,
    not_found: bool,
}

impl Members {
    pub(super) fn new(config: &BackendConfig, clock: Arc<dyn Clock>) -> Result<Self, ConfigError> {
        let node_timeout = config.node_timeout;
        let executor = Arc::<Executor>::default();
        let network = || Network::new(node_timeout, Arc::clone(&executor), Arc::clone(&clock));
        let mut all: Vec<_> = (1..)
            .zip(&config.etcd)
            .map(|(position, url)| Dialer::new(position, &url.0, config, network()))
            .collect::<Result<_, _>>()?;
        let addresses: Vec<_> = all.iter().map(|member| member.address.clone()).collect();
        AddressFormat::check_distinct(&addresses)?;
        share_user(&mut all);
        let has_slow_steps = config.credentials.is_some() || all.iter().any(Dialer::has_slow_steps);
        let urls = all.into_iter().enumerate().map(|(position, dialer)| MemberUrl::new(position, dialer));
        Ok(Self { urls: urls.collect(), preferred: Mutex::default(), node_timeout, has_slow_steps, clock })
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.urls.iter().map(|url| url.sole.slot.dialer.address.clone()).collect()
    }

    /// All members, beginning with the preferred one.
    fn in_order(&self) -> Vec<Member> {
        let mut all: Vec<_> = self.urls.iter().flat_map(MemberUrl::members).collect();
        let preferred = self.preferred.lock();
        let first = all.iter().position(|member| Some(member) == preferred.as_ref()).unwrap_or(0);
        all.rotate_left(first);
        all
    }

    /// Waits for the slow steps of connecting, unless a member is connected.
    pub(super) async fn connect(&self, limit: Duration) -> Result<(), Report> {
        if !self.has_slow_steps || self.in_order().iter().any(|member| member.slot.current().is_some()) {
            return Ok(());
        }
        let since = self.clock.now();
        let attempts = self.urls.iter().map(|url| Box::pin(url.connect(self.node_timeout)));
        if let Ok(Ok((member, _))) = tokio::time::timeout(limit, select_ok(attempts)).await {
            *self.preferred.lock() = Some(member);
            return Ok(());
        }
        let sent = |member: Member| {
            let failure = member.slot.failure().filter(|failure| failure.at >= since);
            SentRequest { member, since, reported_error: failure.map(|failure| failure.error.into()) }
        };
        Err(self.report(self.in_order().into_iter().map(sent).collect(), limit))
    }

    /// The network, and `host:port` of a URL.
    pub(super) fn server(&self, member: usize) -> Option<(&Network, &str)> {
        let dialer = &self.urls.get(member)?.sole.slot.dialer;
        Some((&dialer.network, &dialer.server))
    }

    pub(super) fn connect_to(
        &self,
        member: usize,
        only: Option<SocketAddr>,
    ) -> Option<(&Network, Connecting<'_>)> {
        let dialer = &self.urls.get(member)?.sole.slot.dialer;
        let stream = dialer
            .stream(move |all| Ok(only.map_or(all, |address| vec![address])))
            .map_ok(|(stream, _)| stream)
            .map_err(|error| MemberError::of(&error.into()).into());
        Some((&dialer.network, Box::pin(stream)))
    }

    pub(super) fn node_timeout(&self) -> Duration {
        self.node_timeout
    }

    /// The deadline of a request that starts now: after `limit`, but at most the node timeout.
    pub(super) fn deadline(&self, limit: Duration) -> Timestamp {
        self.clock.now() + limit.min(self.node_timeout)
    }

    /// After a failure, waits for new connections that a slow step delays. Returns whether to retry.
    pub(super) async fn reconnect(&self) -> bool {
        self.urls.iter().any(|url| url.sole.slot.network.setup.pauses_timeouts())
            && self.connect(Duration::MAX).await.is_ok()
    }

    /// Sends a request, and waits for at most the node timeout.
    pub(super) async fn send<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, Failed>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.send_until(self.deadline(Duration::MAX), request).await
    }

    /// Sends a removal, and returns whether the entry existed. Fails if that is unknown, because an
    /// unanswered copy of the request may have removed it.
    pub(super) async fn remove<F>(&self, request: impl Fn(Client) -> F) -> Result<bool, Failed>
    where
        F: Future<Output = Result<bool, Error>>,
    {
        let copies = AtomicUsize::new(0);
        let counted = |client| {
            copies.fetch_add(1, Ordering::Relaxed);
            request(client)
        };
        let was_there =
            self.send(counted).await.or_else(|failed| failed.not_found.then_some(false).ok_or(failed))?;
        if was_there || copies.into_inner() == 1 {
            return Ok(was_there);
        }
        let lost =
            NodeError::NoAnswer("the entry is gone, but the reply to the first try was lost".to_owned());
        Err(Failed { report: self.report_for_all(lost), not_found: false })
    }

    /// Tries the members until one replies or the deadline passes. Dropping the future cancels the open
    /// requests.
    pub(super) async fn send_until<T, F>(
        &self,
        deadline: Timestamp,
        request: impl Fn(Client) -> F,
    ) -> Result<T, Failed>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.send_patiently(deadline, Duration::ZERO, request).await
    }

    /// Like [`send_until`](Self::send_until). Silent members are disconnected at the deadline, or later if they
    /// are known to be slow. The reply of each still counts if it comes within `patience`.
    pub(super) async fn send_patiently<T, F>(
        &self,
        deadline: Timestamp,
        patience: Duration,
        request: impl Fn(Client) -> F,
    ) -> Result<T, Failed>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let members = self.in_order();
        let allowance =
            members.first().map_or(Duration::ZERO, |member| member.slot.latest_round_trip.allowance());
        let deadline = deadline.max(self.clock.now() + allowance.min(patience));
        let mut sent: Vec<SentRequest> = Vec::new();
        let mut open = FuturesUnordered::new();
        // Each member gets an equal share of the time before the next is tried too. The last gets the
        // remainder.
        let budget = deadline.since(self.clock.now());
        let share = budget / u32::try_from(members.len()).unwrap_or(1);
        let mut untried = members.iter().enumerate();
        let mut is_overdue = false;
        while !is_overdue {
            let until = match untried.next() {
                Some((index, member)) => {
                    let since = self.clock.now();
                    let request = &request;
                    sent.push(SentRequest { member: member.clone(), since, reported_error: None });
                    open.push(async move { (index, member.send(self.node_timeout / 2, request).await) });
                    if sent.len() == members.len() { deadline } else { since + share }
                }
                None => {
                    is_overdue = true;
                    let unanswered: Vec<_> =
                        sent.iter().filter(|sent| sent.reported_error.is_none()).collect();
                    unanswered.iter().for_each(|sent| sent.member.disconnect());
                    let until = unanswered.last().map(|sent| sent.since + patience);
                    let Some(until) = until.filter(|until| *until > self.clock.now()) else { break };
                    until
                }
            };
            while let Some((index, answer)) = self.next_until(until, open.next()).await {
                let (not_found, refused, error) = match answer {
                    Ok(answer) => {
                        *self.preferred.lock() = Some(members[index].clone());
                        return Ok(answer);
                    }
                    Err(MemberError::NotFound(error)) => (true, true, error),
                    Err(MemberError::Refusal(error)) => (false, true, error),
                    Err(MemberError::Local(error)) => (false, false, error),
                };
                sent[index].reported_error = Some(error);
                if refused {
                    return Err(Failed { report: self.report(sent, budget), not_found });
                }
            }
        }
        drop(open);
        Err(Failed { report: self.report(sent, budget), not_found: false })
    }

    /// The outcome at each member that was tried, in the configured order. A missing reply counts as a
    /// failure only if the request had at least half of the node timeout.
    fn report(&self, mut sent: Vec<SentRequest>, budget: Duration) -> Report {
        let now = self.clock.now();
        sent.sort_by_key(|sent| sent.member.position);
        let node_report = |SentRequest { member, since, reported_error }| {
            let delay = || member.slot.network.setup.slow_step().map(NodeError::Unreachable);
            let answer = match reported_error.or_else(delay) {
                Some(error) => NodeAnswer::Failed(error),
                None if budget < self.node_timeout / 2 => NodeAnswer::Silent,
                None => {
                    let message = format!("timed out after {}ms", now.since(since).as_millis());
                    NodeAnswer::Failed(NodeError::NoAnswer(message))
                }
            };
            NodeReport { node: NodeId::new(member.position), address: member.slot.dialer.label(), answer }
        };
        sent.into_iter().map(node_report).collect()
    }

    /// Awaits `next`, or returns `None` at `until`.
    async fn next_until<T>(&self, until: Timestamp, next: impl Future<Output = Option<T>>) -> Option<T> {
        tokio::select! {
            biased;
            next = next => next,
            () = self.clock.sleep(until.since(self.clock.now())) => None,
        }
    }

    /// A connection to the member that replied last, for long-lived calls such as watches.
    pub(super) async fn client(&self) -> Result<Client, Error> {
        let member = self.in_order().swap_remove(0);
        let open = member.slot.connect(self.node_timeout).await;
        open.map(|open| open.client.clone())
            .map_err(|member_error| Error::Internal(NodeError::from(member_error).to_string()))
    }

    /// Reports an error in the stored data, which is the same on every member.
    pub(super) fn report_for_all(&self, error: NodeError) -> Report {
        let address = self.addresses().join(",");
        let answer = NodeAnswer::Failed(error);
        Report::from_iter([NodeReport { node: NodeId::new(0), address, answer }])
    }
}

impl Failed {
    pub(super) fn is_not_found(&self) -> bool {
        self.not_found
    }

    pub(super) fn report(self) -> Report {
        self.report
    }

    pub(super) fn into_first_error(self) -> NodeError {
        first_error(self.report)
    }
}
