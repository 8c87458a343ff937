//! What the invariants of the smaller models require.

/// The requirement that an invariant of a smaller model states, as a clause.
pub fn meaning(invariant: &str) -> Option<&'static str> {
    Some(match invariant {
        "mutual-exclusion" => "no two clients consider their leases valid at once",
        "unique-tokens" => "no token is issued twice",
        "token-order" => "a later acquisition has a larger token",
        "no-lost-update" => "an accepted write replaces only the version that it was computed from",
        "at-most-once" => "no update is applied twice",
        "loss-told" => "a client that knows that its entry is gone does not consider itself the holder",
        "loss-final" => "a lease that was lost never becomes valid again",
        "nothing-left" | "no-entry-left" => {
            "a running client that has stopped waiting leaves no entry behind"
        }
        "turn-seen" => "the first waiter learns that its turn has come",
        "progress" => "some waiter is served if no further fault occurs",
        "bounded-overtaking" => "a waiter is overtaken by later ones only a bounded number of times",
        "released-lock-granted" => "once faults stop and every owner has released the lock, it is granted",
        "epochs-settle" => "once faults stop, only a bounded number of joins change an epoch",
        "at-most-k-holders" => "there are no more holders than permits",
        "heir-keeps-lease" => "no request of an earlier update ends the lease that an update has inherited",
        "refusal-is-final" => "no copy of a refused write is applied later",
        "stale-claim-refused" => "only the latest claim of a task writes its results",
        "exact-attempts" => "a task has exactly its limit of attempts, and an interrupted claim is none",
        "no-early-charge" => "the reservation of a current claim is charged only if its task has died",
        "ended-claim-charged" => "the reservation of a claim that has ended is due",
        "own-embeddings" => "the embeddings of a value belong to its text",
        "no-lost-line" => "the file has every line that was acknowledged or that an editor has saved",
        "durable-lines" => "after a power cut, the file is whole and has every acknowledged line",
        "durable-values" => "after a power cut, the store has every acknowledged value",
        "durable-leases" => "a long or extended lease, or one with a minimum hold, survives a power cut",
        "durable-endings" => "a power cut undoes no break, and no release of a lease that would survive it",
        "log-opens" => "the log is refused only if a synced record is damaged",
        "whole-file" => "a reader never sees a partly written file",
        "no-late-write" => "an update that changes nothing fences the writers that have checked their leases",
        "no-temporary-left" => {
            "an update leaves no temporary file or lock, and removes the files of killed writers"
        }
        "late-holder-refused" => "a holder is refused after its successor has read the value",
        "no-needless-refusal" => {
            "a lock's newest holder can read, and write what it computed from the current version"
        }
        "only-changes-refuse" => "a write is refused only if another client has written or removed the value",
        "replaces-held-version" => {
            "a guarded write replaces only a version that existed while its locks were held"
        }
        "only-loss-refuses" => "a guarded write is refused only if one of its locks has ended",
        "true-outcome" => "an update reports truthfully whether it was applied",
        "all-or-nothing" => "an update of several keys writes all of them or none",
        "no-mixed-view" => "the result of an update comes from values that its keys had at one moment",
        "no-stale-read" => "the function of an update receives a value that was current during its call",
        "lock-released" => "the lock is free once all updates have ended",
        "locked-function" => {
            "a function runs under the lock if its update is locked, or has left a stalled queue"
        }
        "quick-function-unlocked" => "only a slow function makes later updates begin with the lock",
        "key-freed-with-call" => "an update holds no key once its call has ended",
        "key-freed-after-death" => "a dead process holds a key for at most 10 s",
        "key-freed-at-limit" => "a hung function has priority for at most three runs",
        "five-runs" => "the function of a slow update runs at most five times",
        "one-run" => "the function of an update that has reserved its key runs once",
        "next-run-begins" => "a slow update ends, or begins its next run, within a bounded time",
        "all-priorities-or-none" => "an update has the priorities of all its keys, or of none",
        "cycle-ends" => "a lock holder waits for a priority no longer than its limit",
        "update-ends" => "an update whose function returns ends within a bounded time",
        "lock-wait-ends" => "a starved update waits at most 30 s for its locks",
        "locks-obtained" => "a starved update obtains all its locks within 30 s",
        "all-locks-or-none" => "an update runs with all the locks of its fallback, or with none",
        "locks-freed-at-limit" => "an update holds the locks of its fallback no longer than a priority",
        "locks-serve-one-attempt" => {
            "an update releases the locks of its fallback after a conflict, and at its end"
        }
        "lost-locks-are-no-error" => "an update does not fail because it has lost the locks of its fallback",
        "one-vote" => "no round counts one server for two nodes",
        "no-deadlock" => "no clients wait for each other in a cycle",
        "all-or-none" => "a caller receives its leases only if all were valid after its last wait",
        "writer-alone" => "no writer has a valid, unbroken lease beside that of another writer or a reader",
        "term-starts-valid" => "a term starts only while its lease is valid",
        "work-ends-before-release" => "a leader releases the lock only after its work has ended",
        "work-ends-before-next-term" => "a candidate starts a term only after the work of its last has ended",
        "keeps-campaigning" => "a candidate campaigns until it resigns",
        "terms-reported-in-order" => "the observer reports no term after a newer one",
        _ => return None,
    })
}
