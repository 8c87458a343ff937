//! Mutation tests for the random sequences. Redis runs a script with one line edited, and the embedded node
//! runs the original. Some sequence must detect the difference.

use fastrand::Rng;
use redfence_proto::Owner;
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::{INDEX, Script, TOMBSTONE_PREFIX};

use crate::calls::{Call, SendMode, compare_pipelined, words};
use crate::locks::LEGACY_OWNER;
use crate::pair::ServerPair;
use crate::sequence::{check, first_difference};
use crate::support::{DEADLINE, live};
use crate::wire::{RedisReply, Resp};
use crate::{batches, locks, specification};

/// Some edits show in one sequence of thousands.
const TIME_LIMIT: std::time::Duration = DEADLINE.saturating_mul(15);

/// The maximum number of sequences for each edit.
const MAX_SEQUENCES: u64 = 6_000;

/// Replacements that imitate typical mistakes.
const REPLACEMENTS: [(&str, &str); 17] = [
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

/// The list of edits that no sequence can detect, with the reasons.
const UNDETECTABLE_EDITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/redis/conformance/unseen-edits.txt");

/// The name and the text of a Lua file.
macro_rules! lua {
    ($name:literal) => {
        ($name, include_str!(concat!("../../../proto/src/node/lua/", $name, ".lua")))
    };
}

/// Every variant of the file with one replacement or one line removed, and its description. Comments are not
/// edited.
fn edits(name: &str, text: &str) -> Vec<(String, String)> {
    let lines: Vec<&str> = text.split('\n').collect();
    let mut edits = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        let code = line.split("--").next().unwrap_or_default();
        let mut add = |what: String, edited: &str| {
            let mut text = lines.clone();
            text[number] = edited;
            edits.push((format!("{name}: {what}"), text.join("\n")));
        };
        if !code.trim().is_empty() {
            add(format!("without {}", code.trim()), "");
        }
        for (from, to) in REPLACEMENTS {
            for (at, _) in code.match_indices(from) {
                let edited = format!("{}{to}{}", &code[..at], &code[at + from.len()..]);
                add(edited.trim().to_owned(), &edited);
            }
        }
    }
    edits
}

type Draw = fn(&mut Rng) -> Vec<Call>;

fn draw(rng: &mut Rng) -> Vec<Call> {
    let mut calls = match rng.u8(..3) {
        0 => specification::draw(rng).iter().flat_map(specification::Step::calls).collect(),
        _ => locks::draw(rng),
    };
    // Scripts are sent as text, so their cache cannot affect an answer. Flushing it would make Redis
    // compile them again.
    calls.retain(|call| !matches!(call, Call::Command(words) if words[0] == "SCRIPT"));
    calls
}

/// States that random sequences seldom reach.
fn corner_cases() -> Vec<Vec<Call>> {
    let on_record = |script, step: &str| Call::script(script, &format!("1 {NODE_RECORD} upgrade {step}"));
    let claim = || on_record(Script::Join, "claim 1");
    let admit = || on_record(Script::Join, "admit 1 4 1 3 900000 checked _");
    let set = |key: &str, value: &str| Call::command(&format!("SET {key} {value} PX 1170000"));
    let record = |fields: &str| Call::command(&format!("HSET {NODE_RECORD} {fields}"));
    let confirm =
        |number| Call::script(Script::Confirm, &format!("2 res {NODE_RECORD} {LEGACY_OWNER} {number} n1"));
    let write = |ttl| on_record(Script::Copy, &format!("write 1 0 res {LEGACY_OWNER} {ttl}"));
    let convert = Call::script(Script::Convert, &format!("2 {NODE_RECORD} res {LEGACY_OWNER} 0 n1"));
    let tombstone = set(&format!("{TOMBSTONE_PREFIX}{LEGACY_OWNER}"), "broken");
    let read = |denied| {
        let line = format!("1 {NODE_RECORD} upgrade read 1 9 _");
        Call::Script(Script::Copy, SendMode::Denied(denied), words(&line))
    };
    let two_grants = Call::script(
        Script::AcquireMany,
        &format!("3 res other {NODE_RECORD} {LEGACY_OWNER} {LEGACY_OWNER} n1 n2 0 600000"),
    );
    let forget = |rest| on_record(Script::Join, &format!("forget {rest}"));
    let history = || on_record(Script::Join, "history");
    let scan = || on_record(Script::Copy, "read 1 99 redfence:cursor:7");
    let lease =
        |name: char| [set(&name.to_string(), LEGACY_OWNER), Call::command(&format!("ZADD {INDEX} 0 {name}"))];
    let sweep = |send_mode| Call::Script(Script::Sweep, send_mode, words(&format!("1 {NODE_RECORD} 9")));
    vec![
        // The sweep adds a long member to convert the index's encoding. It remains only if `ZREM` is denied.
        ('a'..='h').flat_map(lease).chain([SendMode::Text, SendMode::Denied("ZREM")].map(sweep)).collect(),
        vec![
            claim(),
            admit(),
            Call::restart(true),
            history(),
            claim(),
            admit(),
            Call::restart(false),
            history(),
        ],
        vec![Call::Script(
            Script::Join,
            SendMode::Prefixed(""),
            words(&format!("1 {NODE_RECORD} upgrade history")),
        )],
        vec![claim(), write(570_000), admit(), set("other", LEGACY_OWNER), scan(), read("PTTL")],
        vec![claim(), write(570_000), admit(), Call::command("DEL res"), read("PTTL")],
        vec![claim(), admit(), forget("1 _"), forget("0 1")],
        vec![claim(), admit(), forget("1 0"), forget("0 1"), forget("1 2"), claim(), forget("0 3")],
        vec![claim(), admit(), set("res", LEGACY_OWNER), confirm(4)],
        // The second counter reaches the upper bound that the first grant has written.
        vec![claim(), admit(), record("n2 4101"), two_grants],
        vec![claim(), admit(), set("res", LEGACY_OWNER), record("high 7"), confirm(7)],
        vec![record("high 7 version 2"), claim(), admit()],
        vec![claim(), set("res", "text"), write(0), write(1)],
        vec![claim(), set("res", LEGACY_OWNER), write(570_000)],
        vec![claim(), write(570_000), admit(), read("ZRANGE"), read("PTTL")],
        vec![claim(), admit(), set("res", LEGACY_OWNER), tombstone, convert],
    ]
}

/// A conflict value with two owners, whose list is valid or outdated.
fn conflicts() -> Vec<Vec<Call>> {
    let on_record = |script, step: &str| Call::script(script, &format!("1 {NODE_RECORD} upgrade {step}"));
    let [a, b, conflict] = [Owner::from_bits(0xA), Owner::from_bits(0xB), Owner::CONFLICT];
    let write = |name: &str, owners: &[Owner], ttl: u64| {
        let entries: String = owners.iter().map(|owner| format!(" {name} {owner} {ttl}")).collect();
        on_record(Script::Copy, &format!("write 1 0{entries}"))
    };
    let release = |owner| Call::script(Script::Release, &format!("1 res {owner} channel 7"));
    let older_page = || Call::command(&format!("HSET {NODE_RECORD} progress 9"));
    let middles = [
        vec![],
        vec![older_page()],
        vec![older_page(), write("other", &[a, conflict], 570_000)],
        vec![write("other", &[a, conflict], 1_170_000)],
        vec![write("res", &[conflict], 1_170_000)],
        vec![write("res", &[a, conflict, conflict], 1_170_000)],
        vec![write("res", &[b], 1_170_000)],
        // This waiter gets no turn until the last owner has released the key.
        vec![Call::command("ZADD redfence:waiters:res 1 waiter")],
    ];
    let start = [on_record(Script::Join, "claim 1"), write("res", &[a, b, conflict], 570_000)];
    let end = [
        release(a),
        // The last release empties the wait list, so the contents at the end would hide an early turn.
        Call::command("ZRANGE redfence:waiters:res 0 -1"),
        on_record(Script::Copy, "review 1 9 _"),
        on_record(Script::Join, "admit 1 4 1 3 900000 checked _"),
        on_record(Script::Copy, "read 1 9 _"),
        release(b),
    ];
    middles.map(|middle| [&start[..], &middle, &end].concat()).into()
}

/// Reads of an index that lists a denied key, which exists or has expired.
fn scans() -> Vec<Vec<Call>> {
    let call = |script, denied, step: &str| {
        let words = words(&format!("1 {NODE_RECORD} upgrade {step}"));
        Call::Script(
            script,
            SendMode::Prefixed(denied),
            words.iter().map(|word| word.replace('+', " ")).collect(),
        )
    };
    let sequence = |keys: &[&str]| {
        let mut calls =
            ["claim 1", "admit 1 4 1 3 900000 checked _"].map(|step| call(Script::Join, "", step)).to_vec();
        calls.push(Call::command(&format!("ZADD {INDEX} 0 a 0 other 0 res")));
        calls.extend(keys.iter().map(|key| Call::command(&format!("SET {key} {LEGACY_OWNER} PX 570000"))));
        for denied in ["", "SCAN", "INFO", "ZRANK"] {
            let pages = ["9 _", "2 _", "2 redfence:cursor:2+a.b", "2 redfence:cursor:2+c.b"];
            calls.extend(pages.map(|page| call(Script::Copy, denied, &format!("read 1 {page}"))));
        }
        calls
    };
    vec![sequence(&["a", "b", "other", "res"]), sequence(&["a", "b", "res"])]
}

#[live(within = TIME_LIMIT)]
#[ignore = "long"]
fn every_edit_of_the_scripts_of_rejoins_is_found() {
    find_edits(draw, &[lua!("handshake"), lua!("join"), lua!("copy"), lua!("sweep"), lua!("convert")]);
}

#[live(within = TIME_LIMIT)]
#[ignore = "long"]
fn every_edit_of_the_other_scripts_is_found() {
    find_edits(
        draw,
        &[
            lua!("acquire"),
            lua!("confirm"),
            lua!("extend"),
            lua!("renew"),
            lua!("release"),
            lua!("end"),
            lua!("entries"),
            lua!("inspect"),
        ],
    );
}

#[live(within = TIME_LIMIT)]
#[ignore = "long"]
fn every_edit_of_the_batches_is_found() {
    find_edits(
        batches::draw,
        &[lua!("many"), lua!("acquire_many"), lua!("renew_many"), lua!("release_many")],
    );
}

#[live(within = TIME_LIMIT)]
#[ignore = "long"]
fn without_an_edit_nothing_is_found() {
    let mut pair = ServerPair::start(Resp::V2);
    check(MAX_SEQUENCES, draw, |steps| run(&mut pair, steps));
    check(MAX_SEQUENCES, batches::draw, |steps| run(&mut pair, steps));
}

/// The seed of a sequence on which the servers differ, or 0 for a fixed one such as the [`corner_cases`].
/// Seeds that exposed earlier edits are tried first, the latest foremost, because neighboring edits often
/// need the same rare state.
fn difference(pair: &mut ServerPair, draw: Draw, scripts: &[Script], known: &[u64]) -> Option<u64> {
    let is_edited = |call: &Call| matches!(call, Call::Script(script, ..) if scripts.contains(script));
    let mut compare = |calls: &[Call]| {
        if !calls.iter().any(is_edited) || run(pair, calls).is_ok() {
            return Ok(());
        }
        // A difference of one millisecond is seen only by chance.
        if (0..3).any(|_| run(pair, calls).is_ok()) {
            return Ok(());
        }
        let edit = pair.edit.take();
        assert_eq!(run(pair, calls), Ok(()), "without the edit");
        pair.edit = edit;
        Err(String::new())
    };
    if corner_cases().iter().chain(&conflicts()).chain(&scans()).any(|calls| compare(calls).is_err()) {
        return Some(0);
    }
    let again = known.iter().rev().copied().find(|&seed| compare(&draw(&mut Rng::with_seed(seed))).is_err());
    again.or_else(|| first_difference(MAX_SEQUENCES, draw, compare))
}

fn run(pair: &mut ServerPair, calls: &[Call]) -> Result<(), String> {
    let ok = RedisReply::Status("OK".into());
    assert_eq!(pair.request(&["FLUSHALL"]), (ok.clone(), ok));
    compare_pipelined(pair, calls)
}

fn find_edits(draw: Draw, files: &[(&str, &'static str)]) {
    let mut pair = ServerPair::start(Resp::V2);
    let (mut found, mut survivors) = (0, Vec::new());
    let listed = std::fs::read_to_string(UNDETECTABLE_EDITS).expect("the list of unseen edits");
    let mut unseen: Vec<_> = listed.lines().collect();
    unseen.retain(|edit| files.iter().any(|(name, _)| edit.starts_with(&format!("{name}: "))));
    for &(file, shipped) in files {
        let scripts: Vec<_> =
            Script::ALL.into_iter().filter(|script| script.text().contains(shipped)).collect();
        let mut seeds = Vec::new();
        for (name, text) in edits(file, shipped) {
            if let Some(known) = unseen.iter().position(|edit| *edit == name) {
                unseen.remove(known);
                continue;
            }
            // Skip an edit that does not compile.
            if matches!(
                pair.real.request(&["SCRIPT", "LOAD", &scripts[0].text().replace(shipped, &text)]),
                RedisReply::Error(_)
            ) {
                continue;
            }
            pair.edit = Some((shipped, text));
            match difference(&mut pair, draw, &scripts, &seeds) {
                Some(seed) => {
                    found += 1;
                    seeds.retain(|known| *known != seed);
                    seeds.push(seed);
                }
                None => survivors.push(name),
            }
        }
    }
    assert!(survivors.is_empty(), "found by no sequence: {survivors:#?}");
    assert!(unseen.is_empty(), "no such edits: {unseen:#?}");
    println!("{found} edits found");
    assert!(found > 50, "{found} edits");
}
