//! Edits of the PostgreSQL store's functions that lose acknowledged writes. The store's tests must notice each.

use redfence::memory::Read;

use crate::database::Database;
use crate::deduplication::assert_writes_survive_a_crash;
use crate::expiring_reads::renew_beside_another_write;
use crate::fixture::{Fixture, StoreKind};
use crate::linearizability::{connect, find_violation};
use crate::support::live;

/// Replaces one passage of a stored function.
struct Mutant {
    function: &'static str,
    old: &'static str,
    new: &'static str,
}

const PURGE_WITHOUT_LOCK: Mutant =
    Mutant { function: "redfence_purge", old: "FOR UPDATE SKIP LOCKED", new: "" };

const ASYNCHRONOUS_COMMIT: Mutant = Mutant {
    function: "redfence_begin",
    old: "PERFORM set_config('synchronous_commit', 'on', true)",
    new: "NULL",
};

impl Mutant {
    /// Starts a store with this edit, on a server of its own.
    async fn start(self, kind: StoreKind) -> Fixture {
        let Self { function, old, new } = self;
        let fixture = Fixture::start_dedicated(kind).await;
        drop(fixture.open().await);
        let edit = format!(
            "DO $edit$ DECLARE
               source text := pg_get_functiondef('{function}'::regproc);
             BEGIN
               ASSERT cardinality(string_to_array(source, $${old}$$)) = 2, 'the passage must occur once';
               EXECUTE replace(source, $${old}$$, $${new}$$);
             END $edit$"
        );
        Database::connect(&fixture, kind).await.execute(&edit).await;
        fixture
    }
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
#[ignore = "long"]
async fn the_mutant_that_purges_without_a_lock_is_not_linearizable(kind: StoreKind) {
    let fixture = PURGE_WITHOUT_LOCK.start(kind).await;
    assert_eq!(renew_beside_another_write(&fixture).await, Read::Missing { version: 3 });
    let count = find_violation(&connect(&fixture).await, kind).await;
    eprintln!("measured {}: the mutant shows in aimed history {count}", kind.name());
}

/// The server can happen to write its log just before the crash, so the mutant gets several runs.
#[live(multi_thread, on = StoreKind::POSTGRES)]
#[ignore = "long"]
async fn the_mutant_that_commits_asynchronously_fails_the_crash_test(kind: StoreKind) {
    for run in 1..=5 {
        let mut fixture = ASYNCHRONOUS_COMMIT.start(kind).await;
        if let Err(failure) =
            tokio::spawn(async move { assert_writes_survive_a_crash(&mut fixture).await }).await
        {
            assert!(failure.to_string().contains("the crash lost a commit"), "{failure}");
            return eprintln!("measured {}: the mutant shows in run {run}", kind.name());
        }
    }
    panic!("the mutant survives");
}
