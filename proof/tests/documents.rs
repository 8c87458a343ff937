//! Checks the counts and names in `docs/proof.md` against the rules.

use std::collections::BTreeSet;

use redfence_proof::rules::Rules;

#[test]
fn the_table_of_the_rules_is_up_to_date() {
    let document = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/proof.md");
    let document = std::fs::read_to_string(document).unwrap();
    for (name, rules) in Rules::all().unwrap() {
        let wrong = rules.edits.iter().filter(|edit| edit.breaks).count();
        let row = format!(
            "| {} | {} | {} | {} | {wrong} | {} |",
            name.replace('-', " "),
            rules.actions.len(),
            rules.conjuncts.len(),
            rules.obligations().unwrap().len(),
            rules.edits.len() - wrong,
        );
        assert!(document.contains(&row), "docs/proof.md should have the row\n{row}");
    }
}

#[test]
fn the_wrong_variants_that_the_manual_names_exist() {
    let rules = Rules::version_2().unwrap();
    for name in [
        "raise-any-epoch",
        "look-after-raise",
        "claim-after-raise",
        "claim-again",
        "epoch-reused",
        "start-without-second-look",
        "floor-not-largest",
        "all-lost",
        "catch-up-backwards",
        "catch-up-without-vote",
    ] {
        assert!(rules.edits.iter().any(|edit| edit.breaks && edit.name == name), "{name}");
    }
}

#[test]
fn the_manual_lists_every_limit_of_the_proofs() {
    let document = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/proof.md")).unwrap();
    let (exclusion, seats) = (Rules::exclusion().unwrap(), Rules::seats().unwrap());
    let examples = exclusion.examples.iter().map(|(name, _)| name.as_str());
    let limits = examples
        .chain(seats.edits.iter().map(|edit| edit.name.as_str()))
        .filter(|name| name.starts_with("limit-"));
    let listed = document.split('`').filter(|name| name.starts_with("limit-"));
    assert_eq!(limits.collect::<BTreeSet<_>>(), listed.collect());
}
