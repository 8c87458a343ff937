//! Every `redfence` command line in the manual names a command and options that exist.

use std::collections::BTreeSet;
use std::fs;

use crate::common::manual_root;
use crate::redfence;

/// The pages that describe one release.
fn pages() -> Vec<String> {
    let root = manual_root();
    let docs = redfence_testing::manual::pages_below(&root.join("docs")).into_iter();
    let readmes = ["README.md", "crates/redfence-cli/README.md", "python/README.md"];
    docs.filter(|path| !path.ends_with("upgrading.md"))
        .chain(readmes.map(|name| root.join(name)))
        .map(|path| fs::read_to_string(path).expect("a page"))
        .collect()
}

/// The arguments of each call, in inline code and in shell blocks.
fn calls(page: &str) -> Vec<Vec<&str>> {
    let code = page.split("```").enumerate().flat_map(|(index, part)| -> Vec<&str> {
        match index % 2 {
            0 => part.split('`').skip(1).step_by(2).collect(),
            _ if part.starts_with("sh\n") || part.starts_with("crontab\n") => part.lines().collect(),
            _ => Vec::new(),
        }
    });
    code.filter(|code| !code.starts_with("cargo ") && !code.starts_with("-p "))
        .filter_map(|code| Some(code.split_once("redfence ")?.1))
        // A command substitution ends a call.
        .map(|rest| rest.split_once("); ").map_or(rest, |(call, _)| call))
        .map(|rest| {
            rest.split_whitespace().take_while(|word| !["--", "#", "&", "|"].contains(word)).collect()
        })
        .collect()
}

#[test]
#[cfg_attr(not(all(feature = "serve", feature = "mcp")), ignore = "the manual describes all features")]
fn documented_commands_and_options_exist() {
    let pages = pages();
    let calls: BTreeSet<_> = pages.iter().flat_map(|page| calls(page)).collect();
    assert!(calls.len() > 40, "{calls:?}");
    let unknown: BTreeSet<_> = calls.iter().flat_map(|call| unknown_parts(call)).collect();
    // tests/upgrade/test_last_manual.py reads these lines.
    let report: Vec<_> = unknown.iter().map(|part| format!("unknown: redfence {part}")).collect();
    assert!(unknown.is_empty(), "{}", report.join("\n"));
}

/// The call's command if it does not exist. Otherwise each option that it lacks, after the command's name.
fn unknown_parts(call: &[&str]) -> Vec<String> {
    let is_name = |word: &&str| word.starts_with(|first: char| first.is_ascii_lowercase());
    let mut command: Vec<_> = call.iter().copied().filter(is_name).collect();
    command.truncate(if matches!(command.first(), Some(&("memory" | "agents"))) { 2 } else { 1 });
    let followed_by = |option| [&command[..], &[option]].concat();
    let help = redfence(&followed_by("--help"));
    if help.code != 0 {
        return vec![command.join(" ")];
    }
    let known: BTreeSet<_> = help.stdout.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').collect();
    let options = call.iter().copied().filter(|word| word.starts_with("--"));
    options.filter(|option| !known.contains(option)).map(|option| followed_by(option).join(" ")).collect()
}
