//! Scenarios of fenced updates of a plain file (R30).

use crate::checker::described::adapt;
use crate::checker::entry::{Entry, Model, mutant_assumption};
use crate::checker::finding::expect_violations;
use crate::smaller::files::{self, FileModel, Mutant, Timing};

const FILES: Model = Model {
    name: "files",
    title: "Plain files",
    about: "Writers that nothing keeps apart each add a line to one file, through pauses, kills and a power cut.",
};

const TRIPLES: FileModel = FileModel {
    writers: 3,
    attempts: 1,
    faults: 0,
    editor: Timing::Absent,
    saves_in_place: false,
    tool: Timing::Absent,
    mutant: None,
};
const PAIRS: FileModel =
    FileModel { writers: 2, attempts: 2, faults: 2, editor: Timing::OutsideWindow, ..TRIPLES };
const IN_PLACE: FileModel = FileModel { saves_in_place: true, faults: 1, ..PAIRS };
const BESIDE_TOOL: FileModel =
    FileModel { writers: 2, attempts: 1, faults: 1, tool: Timing::OutsideWindow, ..TRIPLES };

const NO_LOST_LINE: &str = "no-lost-line";

pub(crate) fn entries() -> Vec<Entry> {
    let with_mutant = |title, mutant, violated| {
        let writers = if mutant == Mutant::RepeatedName { 3 } else { 2 };
        entry(title, FileModel { writers, mutant: Some(mutant), ..TRIPLES }, &[violated])
    };
    let kept_with = |title, mutant| {
        entry(title, FileModel { writers: 2, faults: 1, mutant: Some(mutant), ..TRIPLES }, &["no-late-write"])
    };
    let one_beside_tool = FileModel { writers: 1, faults: 0, ..BESIDE_TOOL };
    vec![
        entry(("file-pairs", "two writers lose no line, through faults and beside an editor"), PAIRS, &[])
            .with_states(305_579),
        entry(("file-triples", "three writers lose no line, even without a lock"), TRIPLES, &[])
            .with_states(63_947),
        entry(
            ("file-git", "no line is lost while a tool copies, deletes and restores temporary files"),
            BESIDE_TOOL,
            &[],
        )
        .with_states(34_981),
        entry(
            ("file-saved-in-place", "no line is lost beside an editor that empties the file first"),
            IN_PLACE,
            &[],
        )
        .with_states(118_296),
        entry(
            ("file-reads-open-file", "a writer reads a file that an editor has just emptied"),
            FileModel { writers: 1, attempts: 1, faults: 0, mutant: Some(Mutant::ReadsOpenFile), ..IN_PLACE },
            &[NO_LOST_LINE],
        ),
        entry(
            (
                "file-git-window",
                "a tool restores a temporary file between the check of its name and its rename",
            ),
            FileModel { tool: Timing::AnyTime, ..one_beside_tool },
            &["whole-file"],
        )
        .excluded_by("undisturbed-temporary-files"),
        entry(
            ("file-editor-window", "an editor saves between a writer's comparison and its rename"),
            FileModel { writers: 1, editor: Timing::AnyTime, ..TRIPLES },
            &[NO_LOST_LINE],
        )
        .excluded_by("fenced-file-updates"),
        with_mutant(("file-no-temporary", "the file is written in place"), Mutant::NoTemporary, "whole-file"),
        with_mutant(
            ("file-repeated-name", "a temporary name is used twice"),
            Mutant::RepeatedName,
            "whole-file",
        ),
        with_mutant(("file-no-fence", "no other temporary file is deleted"), Mutant::NoFence, NO_LOST_LINE),
        with_mutant(
            (
                "file-fence-before-create",
                "a writer deletes the other temporary files before it creates its own",
            ),
            Mutant::FenceBeforeCreate,
            NO_LOST_LINE,
        ),
        with_mutant(
            ("file-fence-after-reads", "a writer deletes them only after its last read"),
            Mutant::FenceAfterReads,
            NO_LOST_LINE,
        ),
        with_mutant(
            ("file-reopens", "a writer opens its temporary file by name"),
            Mutant::Reopens,
            NO_LOST_LINE,
        ),
        with_mutant(
            ("file-no-file-sync", "the temporary file is not synced"),
            Mutant::NoFileSync,
            "durable-lines",
        ),
        with_mutant(
            ("file-no-comparison", "the file is not compared before the rename"),
            Mutant::NoComparison,
            NO_LOST_LINE,
        ),
        entry(
            ("file-no-name-check", "a writer renames a tool's copy of its temporary file"),
            FileModel { mutant: Some(Mutant::NoNameCheck), ..one_beside_tool },
            &["whole-file"],
        ),
        kept_with(
            ("file-kept-no-fence", "an update that changes nothing deletes no temporary file"),
            Mutant::KeptWithoutFence,
        ),
        kept_with(
            ("file-kept-no-comparison", "an update that changes nothing does not compare"),
            Mutant::KeptWithoutComparison,
        ),
        with_mutant(
            ("file-no-directory-sync", "the directory is not synced"),
            Mutant::NoDirectorySync,
            "durable-lines",
        ),
        entry(
            ("file-no-discard", "a failed attempt leaves its temporary file"),
            FileModel { writers: 1, faults: 1, mutant: Some(Mutant::NoDiscard), ..TRIPLES },
            &["no-temporary-left"],
        ),
    ]
}

fn entry(title: (&'static str, &'static str), model: FileModel, violated: &[&'static str]) -> Entry {
    let system = adapt(model, |before, action, after| files::describe(before, *action, after));
    let expect = expect_violations(violated).unwrap_or_else(|| system.expect_satisfied());
    let FileModel { writers, attempts, faults, editor, tool, mutant, .. } = model;
    let editor = if editor == Timing::Absent { "" } else { "; an editor" };
    let tool = if tool == Timing::Absent { "" } else { "; a tool" };
    let assumptions_text = format!(
        "writers: {writers}, attempts: {attempts}, faults: {faults}{editor}{tool}{}",
        mutant_assumption(mutant)
    );
    Entry::new(FILES, title, assumptions_text, system, expect)
}
