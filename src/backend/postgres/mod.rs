//! Locks in PostgreSQL: one row for each holder and waiter, ordered by token and timed by the
//! server's clock.
//!
//! The functions in `schema_1.sql` implement the queue. `contender` calls them for one acquisition,
//! `link` runs the calls, and `watches` tells a contender when to read its entry again. Pooled
//! connections carry no session state but `LISTEN`, which is left out behind a pooler.

mod audit;
mod contender;
mod deployment;
mod durability;
mod errors;
mod link;
mod listener;
mod request;
mod schema;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use self::contender::PostgresContender;
pub use self::deployment::{PostgresDeployment, PostgresTransaction};
pub use self::durability::PostgresReplication;
use self::link::{Link, WaitLimits};
use self::request::{Argument, Encoded, Row, boolean_result, call};
use self::watches::Watches;
use super::config::BackendConfig;
use super::queue::{ExtendOutcome, Queue, Service, Settings, names};
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeError, Report};
use crate::lease::{Capabilities, Inspection, Label};
use crate::proto::connection::patience::reply_limit;
use crate::proto::{Owner, Ttl};

const BACKEND: &str = "postgres";

/// Creates the PostgreSQL back end, without connecting.
pub(super) fn queue(
    config: BackendConfig,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
) -> Result<Queue<Postgres>, ConfigError> {
    config.reject_redis_settings(BACKEND, true)?;
    let BackendConfig { postgres, credentials, node_timeout, drift, prefix, recorder, mutants, tls, .. } =
        config;
    let url = postgres.ok_or(ConfigError::NoNodes)?;
    let pool =
        crate::net::postgres::pool(&url.0, None, credentials, &tls, config.node_timeout).map_err(bad_url)?;
    let link = Arc::new(Link::new(pool, node_timeout));
    let watches = Arc::new(Watches::new(Arc::clone(&link), Arc::clone(&clock)));
    let capabilities = Capabilities {
        fair: true,
        native_token: true,
        fixed_ttl: true,
        extend_by_owner: true,
        min_ttl: drift.min_ttl(),
    };
    let settings = Settings { drift, prefix, clock, entropy, capabilities, recorder, mutants };
    Ok(Queue::new(Postgres { link, watches }, settings))
}

fn bad_url(problem: String) -> ConfigError {
    // `BadEndpoint` prints the expected form, so remove it from the reason.
    let reason = match problem.split_once("expected postgres://") {
        Some(("", _)) => "not a valid URL".to_owned(),
        Some((reason, _)) => reason.trim_end_matches([';', ' ']).to_owned(),
        None => problem,
    };
    let expected = "postgres://[user[:password]@]host[:port][,host[:port]..]/database, or key=value pairs";
    ConfigError::BadEndpoint { backend: BACKEND, place: 1, reason, expected }
}

/// One PostgreSQL database.
#[derive(Debug)]
pub(crate) struct Postgres {
    link: Arc<Link>,
    watches: Arc<Watches>,
}

/// The first live entry of a queue.
struct Holder {
    queue: String,
    owner: String,
    token: u64,
    remaining: Duration,
    label: Option<Label>,
}

impl Postgres {
    pub(crate) fn deployment(&self) -> BoxFuture<'_, Result<PostgresDeployment, NodeError>> {
        Box::pin(deployment::examine(&self.link))
    }

    /// The holder of one queue, or with null, those of all queues.
    async fn holders(&self, queue: Argument<'_>, patience: Duration) -> Result<Vec<Holder>, NodeError> {
        self.link
            .query(WaitLimits { patience, ..self.link.read_limits() }, &call("holders", &[queue]))
            .await?
            .iter()
            .map(Holder::read)
            .collect()
    }

    /// Finds the entry and renews it in one round trip.
    async fn extend(&self, queue: &Encoded, owner: Owner, ttl: Ttl) -> Result<ExtendOutcome, NodeError> {
        let query = format!(
            "SELECT ttl_ms, CASE WHEN ttl_ms >= {} THEN redfence_lock.renew(name, owner, token) END \
             FROM redfence_lock.holders({}) WHERE owner = {}",
            ttl.as_millis(),
            Argument::Text(queue),
            Argument::Owner(owner),
        );
        let limits = WaitLimits { patience: reply_limit(ttl), ..self.link.read_limits() };
        let Some(holder) = self.link.query(limits, &query).await?.pop() else {
            return Ok(ExtendOutcome::NotFirst);
        };
        let granted = Duration::from_millis(holder.get(0)?);
        if ttl.as_duration() > granted {
            return Ok(ExtendOutcome::Shorter { granted });
        }
        Ok(if holder.is_true(1) { ExtendOutcome::Done } else { ExtendOutcome::NotFirst })
    }
}

impl Service for Postgres {
    type Contender = PostgresContender;

    fn contender(&self, queue: &str, owner: Owner, ttl: Ttl) -> PostgresContender {
        PostgresContender::new(Arc::clone(&self.link), Arc::clone(&self.watches), queue, owner, ttl)
    }

    /// All hosts count as one, because only the primary serves.
    fn endpoints(&self) -> Vec<String> {
        vec![self.link.connector().addresses()]
    }

    async fn connect(&self, _: Option<Ttl>, limit: Duration) -> Result<(), Report> {
        self.link.open_within(limit).await.map_err(|error| self.link.report(error))
    }

    async fn list(&self) -> Result<Vec<(String, Inspection)>, NodeError> {
        Ok(self.holders(Argument::Null, Duration::ZERO).await?.into_iter().map(Holder::inspection).collect())
    }

    async fn inspect(&self, queue: &str, patience: Duration) -> Result<Inspection, NodeError> {
        let holder = self.holders(Argument::Text(&Encoded::queue(queue)), patience).await?.pop();
        Ok(holder.map_or_else(Inspection::free, |holder| holder.inspection().1))
    }

    async fn check_writable(&self, queue: &str) -> Result<(), NodeError> {
        let start = call("start", &[Argument::Text(&Encoded::queue(queue))]);
        // This checks the role's privilege, and changes nothing.
        let query = format!("{start}; DELETE FROM redfence_lock.entry WHERE false");
        self.link.query(self.link.read_limits(), &query).await.map(drop)
    }

    async fn evict(&self, queue: &str, owner: Owner) -> Result<bool, NodeError> {
        let queue = Encoded::queue(queue);
        let query = call("leave", &[Argument::Text(&queue), Argument::Owner(owner), Argument::Null]);
        Ok(boolean_result(&self.link.query(WaitLimits::FIRST_WRITE, &query).await?) == Some(true))
    }

    async fn prolong(&self, queue: &str, owner: Owner, ttl: Ttl) -> ExtendOutcome {
        self.extend(&Encoded::queue(queue), owner, ttl).await.unwrap_or_else(ExtendOutcome::Failed)
    }
}

impl Holder {
    fn read(row: &Row) -> Result<Self, NodeError> {
        Ok(Self {
            queue: row.get(0)?,
            owner: row.get(1)?,
            token: row.get(2)?,
            remaining: Duration::from_millis(row.get(4)?),
            label: row.text(5).and_then(names::decoded).and_then(|label| Label::read(&label)),
        })
    }

    fn inspection(self) -> (String, Inspection) {
        let Self { queue, owner, token, remaining, label, .. } = self;
        let holder = Some(owner);
        let counter = Some(token);
        let remaining = Some(remaining);
        (queue, Inspection { holder, counter, remaining, label, ..Inspection::free() })
    }
}
