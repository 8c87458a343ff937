//! Checks the server's settings once, and warns about each [`Risk`].

use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::{Client, Error};

use super::durability::{Durability, SETTINGS};
use super::request::{Row, rows};
use crate::lease::risk::Risk;
use crate::net::postgres::is_rollback;

pub(super) struct Audit {
    address: String,
    /// The settings have been read, or the server refused to show them.
    done: AtomicBool,
}

impl Audit {
    pub(super) fn new(address: String) -> Self {
        Self { address, done: AtomicBool::new(false) }
    }

    /// Runs a query that reads one row. The settings query is appended to it, which saves a round trip.
    pub(super) async fn query_with_audit(&self, client: &Client, query: &str) -> Result<Option<Row>, Error> {
        if !self.done.load(Ordering::Relaxed) && Risk::is_logged() {
            match client.simple_query(&format!("{query}; {SETTINGS}")).await.map(rows) {
                Ok(mut rows) => {
                    // Concurrent queries may each read the settings, but only the first logs the risks.
                    if let Some(settings) = rows.pop()
                        && !self.done.swap(true, Ordering::Relaxed)
                        && let Ok(durability) = Durability::read(&settings)
                    {
                        durability.risks().iter().for_each(|risk| risk.log(&self.address));
                    }
                    return Ok(rows.pop());
                }
                Err(error) if is_rollback(&error) => self.done.store(true, Ordering::Relaxed),
                Err(error) => return Err(error),
            }
        }
        Ok(rows(client.simple_query(query).await?).pop())
    }
}
