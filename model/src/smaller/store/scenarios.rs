//! Scenarios of every kind of writer on one key.

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::store::{self, Fault, Mutant, StoreModel, Style};
use crate::world::scenario::Size;

const STORE: Model = Model {
    name: "store",
    title: "Every kind of writer",
    about: "Updates, lock holders and task results write one key, through expiry, reservations, resends and a purge.",
};

const PAIRS: StoreModel =
    StoreModel { writers: 2, styles: Style::ALL, writes: 3, late_reads: true, fault: None, mutant: None };
const TRIPLES: StoreModel = StoreModel { writers: 3, writes: 2, late_reads: false, ..PAIRS };
const EDITS: StoreModel = StoreModel { styles: &[Style::Edit, Style::LockedUpdate], writes: 3, ..TRIPLES };
const HOLDERS: StoreModel = StoreModel { styles: &[Style::Holder], late_reads: false, ..PAIRS };
const VERSIONED: StoreModel = StoreModel { styles: &[Style::Versioned, Style::LockedUpdate], ..HOLDERS };

pub(crate) fn entries() -> Vec<Entry> {
    let with_mutant =
        |title, mutant, violated| entry(title, StoreModel { mutant: Some(mutant), ..PAIRS }, &[violated]);
    let loses_update =
        |title, fault| entry(title, StoreModel { fault: Some(fault), ..HOLDERS }, &["no-lost-update"]);
    vec![
        entry(("store-pairs", "no two writers of any styles lose an update"), PAIRS, &[]).with_states(99_469),
        Entry {
            size: Size::Full,
            ..entry(("store-triples", "nor do any three"), TRIPLES, &[]).with_states(2_043_736)
        },
        entry(("store-edits", "copies of an edit, each with new attempts, are applied once"), EDITS, &[])
            .with_states(158_577),
        entry(
            ("store-edits-share-no-key", "each copy of an edit has its own idempotency key"),
            StoreModel { mutant: Some(Mutant::EditsShareNoKey), ..EDITS },
            &["at-most-once"],
        ),
        loses_update(("store-repeated-token", "a token is issued twice"), Fault::RepeatedToken)
            .excluded_by("ordered-tokens"),
        loses_update(
            ("store-abandoned-write", "a holder without versions does not wait for its write"),
            Fault::AbandonedWrite,
        )
        .excluded_by("sequential-holders"),
        entry(
            ("store-abandoned-versioned", "writers that send versions may abandon their writes"),
            StoreModel { fault: Some(Fault::AbandonedWrite), ..VERSIONED },
            &[],
        )
        .with_states(30_071),
        loses_update(("store-eviction", "the store evicts the value"), Fault::Eviction)
            .excluded_by("durable-store"),
        with_mutant(
            ("store-no-read-version", "a fenced read records no version"),
            Mutant::NoReadVersion,
            "no-lost-update",
        ),
        with_mutant(
            ("store-write-is-read", "a holder that has only written counts as a reader"),
            Mutant::WriteIsRead,
            "no-needless-refusal",
        ),
        with_mutant(
            ("store-trusts-late-read", "a holder sends no version after an unanswered read"),
            Mutant::TrustsLateRead,
            "no-lost-update",
        ),
        with_mutant(
            ("store-result-without-version", "a result does not expect the version that was read"),
            Mutant::ResultWithoutVersion,
            "no-lost-update",
        ),
        with_mutant(
            ("store-result-without-fence", "a result is written without its lease"),
            Mutant::ResultWithoutFence,
            "no-lost-update",
        ),
        with_mutant(
            (
                "store-refusal-not-recorded",
                "the refusal of a result is reported without cancelling its copies",
            ),
            Mutant::RefusalNotRecorded,
            "refusal-is-final",
        ),
        with_mutant(
            (
                "store-fenced-skips-receipt",
                "a fenced copy of a result is refused although another was applied",
            ),
            Mutant::FencedSkipsReceipt,
            "refusal-is-final",
        ),
        with_mutant(
            ("store-expiry-not-recorded", "a read reports an expiry without recording it"),
            Mutant::ExpiryNotRecorded,
            "no-lost-update",
        ),
        with_mutant(
            ("store-numbers-restart", "the claims of a purged name count from 1 again"),
            Mutant::NumbersRestart,
            "stale-claim-refused",
        ),
        with_mutant(
            ("store-versions-restart", "the versions of a purged task's record count from 1 again"),
            Mutant::VersionsRestart,
            "stale-claim-refused",
        ),
    ]
}

fn entry(title: (&'static str, &'static str), model: StoreModel, violated: &[&'static str]) -> Entry {
    let system = adapt(model, |before, action, after| store::describe(before, *action, after));
    let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
    let StoreModel { writers, writes, late_reads, fault, mutant, .. } = model;
    let reads = if late_reads { ", late reads" } else { "" };
    let others = match fault {
        Some(Fault::RepeatedToken) => "equal tokens",
        Some(Fault::AbandonedWrite) => "1 abandoned write each",
        Some(Fault::Eviction) => "1 eviction",
        None if model.styles == Style::ALL => "1 purge",
        None => "edits and locked updates",
    };
    let assumptions_text =
        format!("{writers} writers, {writes} writes, {others}{reads}{}", mutant_assumption(mutant));
    Entry::new(STORE, title, assumptions_text, system, expect)
}
