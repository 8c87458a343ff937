//! Are the sequences strong enough? A real Redis runs a script with one careless edit, and the
//! embedded node the shipped one: the sequences must tell them apart.

use std::time::Duration;

use fastrand::Rng;
use redfence_proto::scripts::Script;

use crate::locks::{Anything, compare_pipelined, draw_anything, draw_steps};
use crate::pair::Pair;
use crate::sequence::{check, first_difference};
use crate::support::{Live, live_tests};
use crate::wire::{Answer, Resp};

pub(crate) fn tests() -> Vec<Live> {
    let tests = live_tests![sync:
        every_edit_of_the_script_of_joins_is_found,
        every_edit_of_the_other_scripts_is_found,
        without_an_edit_nothing_is_found,
    ];
    // Some edits show in one sequence of thousands.
    tests.into_iter().map(|test| test.long().within(Duration::from_secs(900))).collect()
}

/// Sequences for each edit, at most.
const SEQUENCES: u64 = 10_000;

/// What a slip of the hand does.
const SLIPS: [(&str, &str); 17] = [
    (" == ", " ~= "),
    (" ~= ", " == "),
    (" > ", " >= "),
    (" > ", " < "),
    (" < ", " <= "),
    (" <= ", " < "),
    (" and ", " or "),
    (" or ", " and "),
    ("not ", ""),
    (" + 1", " + 2"),
    (" + 4096", ""),
    (" + 4294967296", ""),
    ("math.min", "math.max"),
    ("'NX', ", ""),
    ("true", "false"),
    ("false", "true"),
    (" 0", " 1"),
];

/// Edits that the sequences cannot see, and why.
const UNSEEN: [(&str, &str); 10] = [
    ("Acquire: if hint >= raised and hint - raised <= 4294967296 then raised = hint end", "the same number"),
    (
        "Extend: if redis.call('PTTL', KEYS[1]) <= tonumber(ARGV[2]) then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end",
        "the same TTL again",
    ),
    ("Release: without redis.pcall('PUBLISH', ARGV[2], ARGV[3])", "a_release_is_published_by_both listens"),
    ("Join: local life = true", "these servers allow INFO; tests/live/lists.rs denies it"),
    (
        "Join: if type(server) == 'string' or type(replication) == 'string' then",
        "a user may ask both or neither",
    ),
    ("Join: life = run and data and run .. '.' .. data or true", "every server tells both"),
    (
        "Join: if life or told[8] ~= life then redis.call('HSET', key, 'life', life) end",
        "these servers allow INFO; tests/live/lists.rs denies it",
    ),
    ("Join: if told[6] and tonumber(told[6]) <= tonumber(ARGV[1]) then", "the same TTL again"),
    (
        "Join: if life and told[8] then redis.call('HSET', key, 'life', life or told[8]) end",
        "the claim before has left a life",
    ),
    ("Join: without step = nil", "the record is read again, and is the same"),
];

/// The script with one slip, or without one of its lines. Comments stay.
fn edits(script: Script) -> Vec<(String, String)> {
    let lines: Vec<&str> = script.text().lines().collect();
    let mut edits = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        let code = line.split("--").next().unwrap_or_default();
        let mut add = |what: String, edited: &str| {
            let mut text = lines.clone();
            text[number] = edited;
            edits.push((format!("{script:?}: {what}"), text.join("\n")));
        };
        if !code.trim().is_empty() {
            add(format!("without {}", code.trim()), "");
        }
        for (from, to) in SLIPS {
            for (at, _) in code.match_indices(from) {
                let edited = format!("{}{to}{}", &code[..at], &code[at + from.len()..]);
                add(edited.trim().to_owned(), &edited);
            }
        }
    }
    edits
}

fn draw(rng: &mut Rng) -> Vec<Anything> {
    match rng.bool() {
        true => draw_anything(rng),
        false => draw_steps(rng).into_iter().map(Anything::from).collect(),
    }
}

fn every_edit_of_the_script_of_joins_is_found() {
    find_edits(&[Script::Join]);
}

fn every_edit_of_the_other_scripts_is_found() {
    find_edits(&[Script::Acquire, Script::Confirm, Script::Extend, Script::Release, Script::Inspect]);
}

fn without_an_edit_nothing_is_found() {
    let mut pair = Pair::start(Resp::V2);
    check(SEQUENCES, draw, |steps| run(&mut pair, steps));
}

/// The seed of a sequence that tells the nodes apart. Seeds that exposed earlier edits come first,
/// the latest one foremost, because neighbouring edits often need the same rare state.
fn difference(pair: &mut Pair, script: Script, known: &[u64]) -> Option<u64> {
    let calls_script = |step: &Anything| matches!(step, Anything::Script(called, ..) if *called == script);
    let mut compare =
        |steps: &[Anything]| if steps.iter().any(calls_script) { run(pair, steps) } else { Ok(()) };
    let again = known.iter().rev().copied().find(|&seed| compare(&draw(&mut Rng::with_seed(seed))).is_err());
    again.or_else(|| first_difference(SEQUENCES, draw, compare))
}

fn run(pair: &mut Pair, steps: &[Anything]) -> Result<(), String> {
    // Scripts are sent as text, so their cache cannot affect an answer. Flushing it would make Redis
    // compile them again for every sequence.
    let ok = Answer::Status("OK".into());
    assert_eq!(pair.ask(&["FLUSHALL"]), (ok.clone(), ok));
    compare_pipelined(pair, steps)
}

fn find_edits(scripts: &[Script]) {
    let mut pair = Pair::start(Resp::V2);
    let (mut found, mut survivors) = (0, Vec::new());
    let mut unseen: Vec<_> = UNSEEN.iter().map(|(edit, _)| *edit).collect();
    unseen.retain(|edit| scripts.iter().any(|script| edit.starts_with(&format!("{script:?}: "))));
    for &script in scripts {
        let mut seeds = Vec::new();
        for (name, text) in edits(script) {
            if let Some(known) = unseen.iter().position(|edit| *edit == name) {
                unseen.remove(known);
                continue;
            }
            // The edit may be no program.
            if matches!(pair.real.ask(&["SCRIPT", "LOAD", &text]), Answer::Error(_)) {
                continue;
            }
            pair.edit = Some((script.text(), text));
            match difference(&mut pair, script, &seeds) {
                Some(seed) => {
                    found += 1;
                    seeds.retain(|known| *known != seed);
                    seeds.push(seed);
                }
                None => survivors.push(name),
            }
        }
    }
    assert!(survivors.is_empty(), "not found in {SEQUENCES} sequences each: {survivors:#?}");
    assert!(unseen.is_empty(), "no such edits: {unseen:#?}");
    println!("{found} edits of {scripts:?} found");
    assert!(found > 50, "{found} edits");
}
