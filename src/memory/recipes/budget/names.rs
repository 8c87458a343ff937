//! Finds budgets, which are stored as ordinary values.

use futures_util::future::try_join_all;

use super::super::transaction::{read, with_retries};
use super::account::Account;
use crate::memory::{Action, Filter, Put, Query, SharedMemory, StoreError, is_reserved};

/// How many keys are read at once.
const CONCURRENT_READS: usize = 32;

/// The names of all budgets, in byte order. The store examines every value.
///
/// # Errors
/// [`StoreError`].
pub async fn budget_names(memory: &SharedMemory) -> Result<Vec<String>, StoreError> {
    let filter = Filter::default().and(&["limit"], "$gte", 0.into())?.and(&["spent"], "$gte", 0.into())?;
    let mut search = Query::prefix("").filter(filter).limit(1000);
    let mut names = Vec::new();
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

/// For the MCP server: whether a budget is stored at this key.
///
/// # Errors
/// [`StoreError`].
pub async fn is_budget(memory: &SharedMemory, key: &str) -> Result<bool, StoreError> {
    let value = match read(memory, key).await {
        Err(StoreError::KeyLost { .. }) => None,
        other => other?.0,
    };
    // A list can be parsed as an account too.
    let object = value.filter(|value| value.trim_ascii_start().starts_with(b"{"));
    Ok(matches!(Account::parse(key, object.as_deref()), Ok(Some(_))))
}

/// The first budget that these puts would change.
pub(in super::super) async fn first_budget<'a>(
    memory: &SharedMemory,
    puts: &[Put<'a>],
) -> Result<Option<&'a str>, StoreError> {
    let is_changed = |put: &&Put<'a>| !matches!(put.action, Action::Check) && !is_reserved(put.key);
    let keys: Vec<_> = puts.iter().filter(is_changed).map(|put| put.key).collect();
    for keys in keys.chunks(CONCURRENT_READS) {
        let reads: Vec<_> = keys.iter().map(|key| is_budget(memory, key)).collect();
        if let Some(index) = try_join_all(reads).await?.into_iter().position(|found| found) {
            return Ok(Some(keys[index]));
        }
    }
    Ok(None)
}
