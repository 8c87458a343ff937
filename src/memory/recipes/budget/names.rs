//! Finds budgets, which are stored as ordinary values.

use super::super::transaction::with_retries;
use super::account::Account;
use crate::memory::{Filter, Query, SharedMemory, StoreError};

/// The names of all budgets, in byte order. The store examines every value.
///
/// # Errors
/// [`StoreError`].
pub async fn budget_names(memory: &SharedMemory) -> Result<Vec<String>, StoreError> {
    let filter = Filter::default().and(&["limit"], "$gte", 0.into())?.and(&["spent"], "$gte", 0.into())?;
    let (mut search, mut names) = (Query::prefix("").filter(filter).limit(1000), Vec::new());
    loop {
        let page = with_retries(memory, || memory.store().search(&search)).await?;
        search.after = page.entries.last().map(|entry| entry.key.clone());
        let budgets =
            page.entries.into_iter().filter(|entry| Account::parse(&entry.key, Some(&entry.value)).is_ok());
        names.extend(budgets.map(|entry| entry.key));
        if !page.more {
            return Ok(names);
        }
    }
}
