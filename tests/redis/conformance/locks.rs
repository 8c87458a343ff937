//! The lock's scripts on the embedded node and on a real Redis, with any keys and any arguments.

use fastrand::Rng;
use redfence_proto::Owner;
use redfence_proto::node::keys::{Keys, NODE_RECORD};
use redfence_proto::node::lua::{INDEX, QUARANTINE, Script, TOMBSTONE_PREFIX, UNLISTED};

use crate::calls::{Call, SendMode, compare_call, words};
use crate::pair::ServerPair;
use crate::sequence::{check, pick};
use crate::support::live;
use crate::wire::{RedisReply, Resp};

const LOCK: &str = "res";
const SLOT: &str = "n1";
const OWNER_A: &str = "0000000000000000000000000000000a";
const OWNER_B: &str = "0000000000000000000000000000000b";
/// An owner value of release 0.3.0, and the conflict value.
pub(crate) const LEGACY_OWNER: &str = "1111111172668e601111111111111111";
const CONFLICT: &str = "0000000072668e600000000000000000";

/// TTLs for keys that are set directly. They differ from every requested TTL, so that no comparison depends
/// on elapsed real time.
const PRESET_TTLS: [&str; 2] = ["570000", "1170000"];

const GARBAGE: [&str; 13] = [
    "abc",
    "_",
    "-1",
    "1.5",
    "007",
    "9007199254740990",
    "9007199254740991",
    "9007199254740993",
    "9999999999999999",
    "12345678901234567",
    "1e3",
    "0x10",
    "5",
];

const NUMBERS: [&str; 16] = [
    "0",
    "1",
    "3",
    // The counters' floor, and their recorded upper bound after the first grant.
    "4",
    "4101",
    "7",
    "9007199254740991",
    "9007199254740992",
    "4294967301",
    "18446744073709551615",
    "1e3",
    "abc",
    "-1",
    "-7",
    "1.5",
    "_",
];

/// A random sequence that writes a node record of some release, and then makes arbitrary calls.
pub(crate) fn draw(rng: &mut Rng) -> Vec<Call> {
    let join = |step: &str| Call::script(Script::Join, &format!("1 {NODE_RECORD} upgrade {step}"));
    let record = |fields: &str| Call::command(&format!("HSET {NODE_RECORD} {fields}"));
    let restarts = pick(rng, &["trusted", "checked"]);
    let mut calls = match rng.u8(0..12) {
        0 => Vec::new(),
        1 => vec![record(pick(
            rng,
            &["epoch 1", "joining 1", "high 7", "version 2", "epoch 1 floor 4 high 7"],
        ))],
        2..5 => {
            let terms = format!("cluster {} nodes 3 longest 900000 restarts {restarts}", rng.u8(1..3));
            let old = record(&format!("epoch 1 floor 4 high 7 version 2 life x stamp 1 {terms}"));
            let lease = format!(
                "SET {LOCK} {} PX {}",
                pick(rng, &[LEGACY_OWNER, LEGACY_OWNER, CONFLICT]),
                pick(rng, &PRESET_TTLS)
            );
            let label = format!("SET redfence:label:{LEGACY_OWNER} host PX 600000");
            [old, Call::command(&lease), join(""), Call::command(&label)][..rng.usize(2..5)].to_vec()
        }
        5 => vec![join("claim 1")],
        6 => vec![join("claim 1"), Call::command(&format!("SET {LOCK} {OWNER_A} PX {}", PRESET_TTLS[1]))],
        _ => {
            let admit = join(&format!("admit 1 4 1 3 600000 {restarts} _"));
            let high = record(&format!("high {}", pick(rng, &[4, 5, 7])));
            let held = Call::command(&format!("SET {LOCK} {OWNER_A} PX {}", PRESET_TTLS[0]));
            [join("claim 1"), admit, high, held][..rng.usize(3..5)].to_vec()
        }
    };
    if rng.bool() {
        calls.push(Call::command(&format!("ZADD {INDEX} 0 {LOCK} 0 other")));
    }
    // Some defects show only when one script runs again and again.
    let scripts: Vec<_> = Script::ALL.into_iter().filter(|script| script.member().is_none()).collect();
    let any = pick(rng, &scripts);
    let favourite = pick(rng, &[any, any, any, Script::Join, Script::Copy, Script::Convert]);
    for _ in 0..rng.usize(3..25) {
        let script = if rng.bool() { favourite } else { pick(rng, &scripts) };
        calls.push(if rng.u8(0..3) == 0 { draw_command(rng) } else { draw_script(rng, script) });
    }
    calls
}

fn draw_key(rng: &mut Rng) -> String {
    match rng.u8(0..6) {
        0 => "other".to_owned(),
        1 => format!("{TOMBSTONE_PREFIX}{}", pick(rng, &[OWNER_A, OWNER_A, LEGACY_OWNER, CONFLICT])),
        _ => LOCK.to_owned(),
    }
}

fn draw_value(rng: &mut Rng) -> &'static str {
    pick(
        rng,
        &[
            OWNER_A,
            OWNER_A,
            OWNER_B,
            LEGACY_OWNER,
            LEGACY_OWNER,
            CONFLICT,
            "broken",
            "0a",
            "0000000072668e60000000000000000X",
        ],
    )
}

/// The key, value and TTL of an entry that a rejoin writes.
fn draw_entry(rng: &mut Rng) -> String {
    let (key, value) = (draw_key(rng), draw_value(rng));
    // An owner value replaces a tombstone's value only if its TTL is longer. With equal TTLs, that would
    // depend on whether a millisecond has passed.
    let could_tie =
        key.starts_with(TOMBSTONE_PREFIX) && [OWNER_A, OWNER_B, LEGACY_OWNER, CONFLICT].contains(&value);
    let [short, long] = if could_tie { ["580000", "1180000"] } else { PRESET_TTLS };
    format!("{key} {value} {}", pick(rng, &["0", short, long]))
}

fn draw_command(rng: &mut Rng) -> Call {
    let (key, value, garbage) = (draw_key(rng), draw_value(rng), pick(rng, &GARBAGE));
    let any = pick(rng, &[key.as_str(), &key, NODE_RECORD, INDEX]);
    let preset_ttl = pick(rng, &PRESET_TTLS);
    let field =
        pick(rng, &["vote", "claim", "floor", "high", "version", "restarts", "incarnation", "scan", SLOT]);
    // These fields become the TTL of a key, which must not expire during the test.
    let ttl = pick(rng, &["ttl", "ttl", "longest"]);
    Call::command(&match rng.u8(0..24) {
        0 => format!("HSET {any} f {garbage}"),
        1 | 2 => format!("DEL {any}"),
        3 => format!("SET {any} {}", pick(rng, &[value, garbage])),
        4 | 5 => format!("HSET {NODE_RECORD} {SLOT} {garbage}"),
        6..11 => format!("SET {key} {value} PX {preset_ttl}"),
        11 | 12 => format!("HSET {NODE_RECORD} {field} {garbage}"),
        13 => format!("HDEL {NODE_RECORD} {}", pick(rng, &[field, field, ttl])),
        14 => format!("HSET {NODE_RECORD} {ttl} {}", pick(rng, &["abc", "0", "1"])),
        15 => format!("PEXPIRE {any} {}", pick(rng, &["-1", preset_ttl])),
        16..19 => format!("ZADD {INDEX} 0 {key} 0 {}", draw_key(rng)),
        19 => format!("SET {} 1 PX {preset_ttl}", pick(rng, &[QUARANTINE, UNLISTED])),
        20 => format!("HSET {NODE_RECORD} quarantine 1"),
        21 => return Call::advance_time(),
        22 => return Call::restart(rng.bool()),
        _ => "SCRIPT FLUSH".to_owned(),
    })
}

fn draw_script(rng: &mut Rng, script: Script) -> Call {
    let owner = pick(rng, &[OWNER_A, OWNER_A, OWNER_A, OWNER_A, OWNER_A, OWNER_B, "me", "_", "ABCDEF"]);
    let unusual = pick(rng, &["0", "-5", "abc", "1.5", "_", "2147490000"]);
    let (ttl, number) = (pick(rng, &["600000", "600000", "1200000", unusual]), pick(rng, &NUMBERS));
    let epoch = pick(rng, &["1", "1", "1", "1", "1", "2", "007", "abc", "9007199254740993"]);
    let mode = pick(rng, &["upgrade", "upgrade", "upgrade", "keep", "peek"]);
    let (lock_args, lock_and_record_args) =
        (format!("1 {LOCK} {owner}"), format!("2 {LOCK} {NODE_RECORD} {owner}"));
    let mut words = words(&match script {
        Script::Acquire => {
            format!("{lock_and_record_args} {ttl} {SLOT} {number} {}", pick(rng, &["", "", "", "*"]))
        }
        Script::AcquireClassic => format!("{lock_args} {ttl} _ _ *"),
        Script::Confirm => format!("{lock_and_record_args} {number} {SLOT}"),
        Script::Extend => format!("{lock_args} {ttl}"),
        Script::Renew => {
            format!("{lock_and_record_args} {}", pick(rng, &[ttl, ttl, "1"]).replace("1.5", "1"))
        }
        Script::Release => format!("{lock_args} channel {number}"),
        Script::End => {
            let (ending, unless) =
                (pick(rng, &["released", "broken"]), pick(rng, &["always", "classic", epoch]));
            format!("{lock_and_record_args} channel {number} {ttl} {ending} {unless}")
        }
        Script::Inspect => format!("2 {LOCK} {NODE_RECORD} {SLOT}"),
        Script::Join => {
            let (seating, lineage) = (pick(rng, &["_", "0", "1"]), pick(rng, &["", "1", "2"]));
            let step = match pick(
                rng,
                &["", "history", "claim", "claim", "begin", "raise", "forget", "admit", "CLAIM"],
            ) {
                step @ ("" | "history") => step.to_owned(),
                "raise" => format!("raise {epoch} 2 {seating} {lineage}"),
                "admit" => format!("admit {epoch} 9 1 3 600000 checked {seating} {lineage}"),
                "forget" => format!("forget {epoch} {seating}"),
                step => format!("{step} {epoch}"),
            };
            format!("1 {NODE_RECORD} {mode} {step}")
        }
        Script::Copy if rng.u8(0..3) == 0 => {
            let quarantine = pick(rng, &["0", PRESET_TTLS[0], PRESET_TTLS[1]]);
            format!(
                "1 {NODE_RECORD} {mode} write {epoch} {quarantine} {} {}",
                draw_entry(rng),
                draw_entry(rng)
            )
        }
        Script::Copy => {
            let (step, key) = (pick(rng, &["read", "read", "review"]), draw_key(rng));
            format!("1 {NODE_RECORD} {mode} {step} {epoch} {} {}", rng.u8(1..4), pick(rng, &["_", "_", &key]))
        }
        Script::Sweep => format!("1 {NODE_RECORD} {}", rng.u8(1..3)),
        Script::Convert => {
            let (from, to) = (pick(rng, &["0", "0", "5", "denied", LEGACY_OWNER]), pick(rng, &["0", "5"]));
            format!("3 {NODE_RECORD} other {LOCK} {from} {to} n2 {SLOT}")
        }
        Script::Amend => format!("1 {NODE_RECORD} {} {}", pick(rng, &["0", "0", "0", "0", "6"]), rng.u8(..2)),
        Script::AcquireMany | Script::RenewMany | Script::ReleaseMany => {
            unreachable!("`batches` draws these")
        }
    });
    match rng.u8(0..30) {
        0 => drop(words.pop()),
        1 => words.push("more".to_owned()),
        _ => {}
    }
    let unusual = match script {
        Script::Join => pick(
            rng,
            &[
                SendMode::Denied("INFO"),
                SendMode::Denied("INFO"),
                SendMode::Denied("TIME"),
                SendMode::Replica,
            ],
        ),
        Script::Copy => SendMode::Denied(pick(rng, &["ZADD", "ZRANGE", "PTTL"])),
        _ => SendMode::Denied("ZADD"),
    };
    let by = pick(rng, &[SendMode::Text, SendMode::Digest, SendMode::Digest, SendMode::Digest, unusual]);
    // A denied key starts a scan, whose pages differ between servers.
    if matches!(by, SendMode::Denied("PTTL")) && words[3] != "write" {
        words[5] = "99".to_owned();
    }
    Call::Script(script, by, words)
}

#[live]
fn the_scripts_agree_whatever_the_keys_and_arguments_hold() {
    let mut pair = ServerPair::start(Resp::V2);
    check(400, draw, |calls| {
        pair.request(&["FLUSHALL"]);
        calls.iter().try_for_each(|call| compare_call(&mut pair, call).map(drop))
    });
}

#[live]
fn a_release_is_published_by_both() {
    let mut pair = ServerPair::start(Resp::V2);
    let Keys { lock, channel, .. } = Keys::new("", LOCK);
    let (mut embedded, mut real) = pair.connect();
    for subscriber in [&mut embedded, &mut real] {
        subscriber.request(&["SUBSCRIBE", &channel]);
    }
    let (owner, foreign) = (Owner::from_bits(7), Owner::from_bits(8));
    let bulk = |text: &str| RedisReply::Bulk(text.as_bytes().to_vec());
    let release = |by| Call::script(Script::Release, &format!("1 {lock} {by} {channel} 7"));
    let end =
        |by| Call::script(Script::End, &format!("2 {lock} {NODE_RECORD} {by} {channel} 7 9 broken always"));
    for (calls, [missed, done]) in [
        ([foreign, owner, owner].map(release), [RedisReply::Int(0), RedisReply::Int(1)]),
        ([foreign, owner, owner].map(end), [bulk("0 0"), bulk("600000 0")]),
    ] {
        pair.request(&["SET", &lock, &owner.to_string(), "PX", "600000"]);
        let replies = calls.map(|call| compare_call(&mut pair, &call).expect("one answer").0);
        assert_eq!(replies, [missed.clone(), done, missed]);
        // Only the effective release is published: after one message comes the reply to PING.
        for subscriber in [&mut embedded, &mut real] {
            assert_eq!(
                subscriber.read(),
                RedisReply::Array(vec![bulk("message"), bulk(&channel), bulk("7")])
            );
            assert_eq!(subscriber.request(&["PING"]), RedisReply::Array(vec![bulk("pong"), bulk("")]));
        }
    }
}
