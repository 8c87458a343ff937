use std::assert_matches;

use futures_util::future::join_all;

use super::*;

async fn budget(store: &Arc<FaultyStore>, limit: u64) -> Budget {
    let budget = Budget::new(store.memory(true), "b");
    budget.open(limit).await.unwrap();
    store.inject(None);
    budget
}

fn is_unknown<T>(result: &Result<T, BudgetError>) -> bool {
    matches!(result, Err(BudgetError::Memory(error)) if matches!(**error, UpdateError::Unknown { .. }))
}

#[tokio::test(start_paused = true)]
async fn a_lost_reply_never_reserves_twice() {
    for (writes, keyed, unknown) in
        [(REMEMBERED - 1, false, false), (REMEMBERED, false, true), (REMEMBERED, true, false)]
    {
        let store = FaultyStore::new();
        let budget = budget(&store, 100).await;
        store.inject(Some(Fault::LoseReplyThenRewrite(writes)));
        let result = if keyed { budget.idempotent("k").reserve(60).await } else { budget.reserve(60).await };
        assert_eq!((result.is_ok(), is_unknown(&result)), (!unknown, unknown), "{writes}: {result:?}");
        assert_eq!(budget.account().await.unwrap().reserved(), 60);
    }
}

#[tokio::test(start_paused = true)]
async fn every_member_of_an_unanswered_batch_can_recover_its_result() {
    let store = FaultyStore::new();
    let budget = budget(&store, 100).await;
    let calls: Vec<_> = (0..5).map(|key| budget.idempotent([key])).collect();
    // The first caller reads and writes alone. The other four share requests 2 and 3.
    store.inject(Some(Fault::CrashAt(3)));
    let results = join_all(calls.iter().map(|call| call.reserve(20))).await;
    assert!(results[0].is_ok() && results[1..].iter().all(is_unknown), "{results:?}");
    store.inject(None);
    assert_eq!(budget.account().await.unwrap().reserved(), 100);
    for reservation in join_all(calls.iter().map(|call| call.reserve(20))).await {
        budget.settle(&reservation.unwrap(), 1).await.unwrap();
    }
    assert_eq!(budget.account().await.unwrap().available(), 95);
}

#[tokio::test(start_paused = true)]
async fn simultaneous_repetitions_and_refusals_keep_their_first_result() {
    let store = FaultyStore::new();
    let budgets = [budget(&store, 100).await, budget(&store, 100).await];
    let calls: Vec<_> = (0..12).map(|n| budgets[n % 2].idempotent([(n / 6) as u8])).collect();
    let results = join_all(calls.iter().map(|call| call.reserve(30))).await;
    let results: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    assert!(results.chunks(6).all(|same| same.iter().all(|one| *one == same[0])));
    assert_matches!(calls[0].reserve(31).await, Err(BudgetError::KeyReused));
    for budget in &budgets {
        let refused = budget.idempotent("large").reserve(50).await;
        assert_matches!(refused, Err(BudgetError::Exceeded { available: 40, .. }));
        budget.open(1000).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_writes_and_survive_cancellation_of_the_first() {
    let store = FaultyStore::new();
    let budget = budget(&store, 150).await;
    let mut first = Box::pin(budget.reserve(0));
    let mut calls: Vec<_> = (0..200).map(|_| Box::pin(budget.reserve(1))).collect();
    for call in [&mut first, &mut calls[0]] {
        assert!(futures_util::FutureExt::now_or_never(call).is_none());
    }
    drop(first);
    assert_eq!(join_all(calls).await.iter().flatten().count(), 150);
    assert_eq!(budget.account().await.unwrap().reserved(), 150);
    assert!(store.requests.load(Relaxed) < 10, "{:?}", store.requests);
}

#[tokio::test(start_paused = true)]
async fn overspending_is_checked_against_the_stored_reservation() {
    let budget = budget(&FaultyStore::new(), 100).await;
    let inflated = Reservation::known(budget.reserve(10).await.unwrap().id(), 90);
    let result = budget.adjust(super::super::Adjustment::SettleAtMostReserved(inflated, 90)).await;
    assert_matches!(result, Err(BudgetError::AboveReservation { actual: 90, reserved: 10 }));
}

#[tokio::test(start_paused = true)]
async fn newer_formats_reserved_names_and_keys_without_transactions_are_refused() {
    let store = FaultyStore::new();
    store.write("new", Change::set(br#"{"format":2,"limit":1,"spent":0,"reserved":{}}"#)).await.unwrap();
    assert_matches!(Budget::new(store.memory(true), "new").open(5).await, Err(BudgetError::Form(_)));
    assert!(Budget::new(store.memory(true), format!("{RESERVED}x")).open(5).await.is_err());
    assert!(TaskQueue::new(store.memory(true), RESERVED).add("t", b"").await.is_err());
    let budget = Budget::new(store.memory(false), "b");
    budget.open(5).await.unwrap();
    assert!(format!("{:?}", budget.idempotent("k").reserve(1).await).contains("Unsupported"));
    assert_eq!(budget.reserve(5).await.unwrap().amount(), 5);
}

/// Adds, claims, gives back, claims and completes a task. `stages` counts the calls that succeed.
async fn life_cycle(queue: &TaskQueue, stages: &mut usize) -> Result<(), TaskError> {
    assert!(queue.add("t", b"work").await?);
    for last in [false, true] {
        *stages += 1;
        let claim = queue.claim("w", HOUR).await?.unwrap();
        *stages += 1;
        if last { queue.complete(&claim).await? } else { queue.give_back(&claim).await? }
    }
    *stages += 1;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_request_loses_no_task_and_misreports_nothing() {
    // The expected number of the next claim, indexed by the number of stages that were applied.
    let expected = [None, Some(1), Some(2), Some(2), Some(3), None];
    for transactions in [true, false] {
        for crash_at in 0..30 {
            let store = FaultyStore::new();
            let (queue, mut stages) = (TaskQueue::new(store.memory(transactions), "q"), 0);
            store.inject(Some(Fault::CrashAt(crash_at)));
            let result = life_cycle(&queue, &mut stages).await;
            assert!(crash_at < 29 || result.is_ok(), "every request is covered");
            let unknown = matches!(result, Err(TaskError::Memory(error)) if matches!(*error, UpdateError::Unknown { .. }));
            store.inject(None);
            store.advance(2 * HOUR);
            let open = queue.open_tasks().await.unwrap();
            let number = queue.claim("w", HOUR).await.unwrap().map(|claim| claim.number);
            assert!(
                expected[stages..=stages + usize::from(unknown)].contains(&number),
                "{crash_at}: {number:?}"
            );
            assert_eq!(open, usize::from(number.is_some()));
            assert_eq!(queue.claim("w", HOUR).await.unwrap(), None);
            let entries = store.count(&format!("{RESERVED}tasks/1:q/due.")).await.unwrap();
            assert_eq!(entries, open as u64, "obsolete entries remain after request {crash_at}");
        }
    }
}
