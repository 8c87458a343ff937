//! Checks the counts, names and conditions in `model/proof/README.md` against the rules.

use std::collections::BTreeSet;

use redfence_proof::rules::Rules;

#[test]
fn the_table_of_the_rules_is_up_to_date() {
    let document = read("model/proof/README.md");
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
        assert!(document.contains(&row), "model/proof/README.md should have the row\n{row}");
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
    let document = read("model/proof/README.md");
    let exclusion = Rules::exclusion().unwrap();
    let seats = Rules::seats().unwrap();
    let examples = exclusion.examples.iter().map(|(name, _)| name.as_str());
    let limits = examples
        .chain(seats.edits.iter().map(|edit| edit.name.as_str()))
        .filter(|name| name.starts_with("limit-"));
    let listed = document.split('`').filter(|name| name.starts_with("limit-"));
    assert_eq!(limits.collect::<BTreeSet<_>>(), listed.collect());
}

#[test]
fn every_assumption_and_limit_of_the_proofs_names_a_documented_condition() {
    let document = read("model/proof/README.md");
    let (_, section) = document.split_once("\n## What the proofs assume\n").unwrap();
    let table = section.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let mut rows: Vec<&str> = table.take_while(|line| line.starts_with('|')).collect();
    rows.extend(document.lines().filter(|line| line.starts_with('|') && line.contains("`limit-")));

    let guarantees = read("docs/concepts/guarantees.md");
    let conditions = guarantees.split("\n## ").find(|part| part.starts_with("Conditions\n")).unwrap();
    let headings = conditions.lines().filter_map(|line| line.strip_prefix("### "));
    let anchors: BTreeSet<String> = headings.map(|text| text.to_lowercase().replace(' ', "-")).collect();
    for row in &rows {
        let last_cell = row.trim_end_matches('|').rsplit('|').next().unwrap();
        let named: Vec<&str> = last_cell
            .split("](../../docs/concepts/guarantees.md#")
            .skip(1)
            .filter_map(|link| link.split(')').next())
            .collect();
        let is_documented = !named.is_empty() && named.iter().all(|anchor| anchors.contains(*anchor));
        assert!(
            is_documented,
            "this row must end with a link to a condition in docs/concepts/guarantees.md:\n{row}"
        );
    }

    for (file, rules) in Rules::all().unwrap() {
        let axioms = rules.axioms.iter().map(|axiom| &axiom.name);
        let examples = rules.examples.iter().map(|(name, _)| name);
        let variants = rules.edits.iter().map(|edit| &edit.name);
        let limits = examples.chain(variants).filter(|name| name.starts_with("limit-"));
        for name in axioms.chain(limits) {
            let has_row = rows.iter().any(|row| row.contains(&format!("`{name}`")));
            assert!(
                has_row,
                "`{name}` of {file}.rules needs a row with its condition in model/proof/README.md"
            );
        }
    }
}

fn read(page: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{page}", env!("CARGO_MANIFEST_DIR"))).expect("a page")
}
