//! Counts how often each call took effect, from the stored records alone.

use std::collections::{BTreeMap, BTreeSet};

use redfence::memory::recipes::TaskQueue;
use redfence::memory::{Query, RESERVED, SharedMemory};
use serde_json::Value;

use super::{Call, Outcome};

pub(super) async fn check(memory: SharedMemory, history: &[(Call, Outcome)]) {
    let value = async |key| memory.get(key).await.expect("the store answers").unwrap_or_default();
    let log = String::from_utf8(value("log").await).expect("text");
    let account: Value = serde_json::from_slice(&value("b").await).expect("a budget");
    let open = account["reserved"].as_object().expect("reservations");
    let tasks = tasks(&memory).await;

    let settled = history.iter().filter_map(|(call, _)| match call {
        Call::Settle(amount, id) if !open.contains_key(id) => Some(*amount),
        _ => None,
    });
    let settled: BTreeSet<_> = settled.collect();
    assert_eq!(account["spent"], settled.iter().sum::<u64>());
    let claims = |task: &Value| task["claims"].as_u64().expect("a count") as usize;
    let (mut claimed, mut unknown_claims) = (BTreeSet::new(), 0);
    for (call, outcome) in history {
        let times = match (call, outcome) {
            (Call::Append(number), _) => log.lines().filter(|line| line.parse() == Ok(*number)).count(),
            (Call::Reserve(amount), _) => {
                open.values().filter(|held| held["amount"] == *amount).count()
                    + usize::from(settled.contains(amount))
            }
            (Call::Settle(amount, _), _) => settled.contains(amount).into(),
            (Call::Add(number), _) => tasks.contains_key(&number.to_string()).into(),
            (Call::Complete(task), _) => (tasks[task]["index"] == "done").into(),
            (Call::Claim, Outcome::Applied(task)) => {
                assert!(claimed.insert(task), "task {task} was handed out twice");
                claims(&tasks[task])
            }
            (Call::Claim, _) => {
                unknown_claims += usize::from(*outcome == Outcome::Unknown);
                continue;
            }
        };
        let is_true = matches!(
            (outcome, times),
            (Outcome::Applied(_), 1) | (Outcome::NotApplied, 0) | (Outcome::Unknown, 0 | 1)
        );
        assert!(is_true, "{call:?} was reported as {outcome:?} and applied {times} times");
    }
    let unreported = tasks.values().map(claims).sum::<usize>() - claimed.len();
    assert!(unreported <= unknown_claims, "{unreported} unreported claims, {unknown_claims} unknown");
    let indexed = TaskQueue::new(memory, "q").open_tasks().await.expect("a count");
    assert_eq!(indexed, tasks.values().filter(|task| task["index"] != "done").count());
}

async fn tasks(memory: &SharedMemory) -> BTreeMap<String, Value> {
    let prefix = format!("{RESERVED}tasks/1:q/task/");
    let (mut query, mut tasks) = (Query::prefix(&prefix), BTreeMap::new());
    loop {
        let page = memory.store().search(&query).await.expect("a page");
        for entry in page.entries {
            let header = entry.value.split(|&byte| byte == b'\n').next().expect("a line");
            tasks.insert(entry.key[prefix.len()..].to_owned(), serde_json::from_slice(header).expect("JSON"));
            query.after = Some(entry.key);
        }
        if !page.more {
            return tasks;
        }
    }
}
