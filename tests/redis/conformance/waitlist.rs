//! The wait list's Lua scripts on Redis do what its specification does on the embedded node.

use fastrand::Rng;
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::Script;
use redfence_proto::wait::waitlist::scripts::{
    CHANNEL_PREFIX, LIST_PREFIX, SHOW, TURN_PREFIX, UNORDERED, WAIT,
};

use crate::calls::Call;
use crate::pair::ServerPair;
use crate::sequence::{check, pick};
use crate::support::live;
use crate::wire::{Client, RedisReply, Resp};

/// TTLs are multiples of this many milliseconds, and are compared after rounding.
const TTL_UNIT: i64 = 600_000;

const LOCK: &str = "lock";
const OWNERS: [&str; 2] = ["0000000000000000000000000000000a", "0000000000000000000000000000000b"];

/// Wait list entries. Only client `a` is subscribed to notifications.
const MEMBERS: [&str; 4] = ["a 1 1200000 0 x", "a 2 1200000 0 ", "a 3 1800000 0 y z", "b 1 1200000 0 "];

/// A script or a command, and its arguments.
type Step = Vec<String>;

fn draw(rng: &mut Rng) -> Vec<Step> {
    let (turn, unit) = (format!("{TURN_PREFIX}{LOCK}"), TTL_UNIT.to_string());
    let step = |_| {
        let (member, owner) = (pick(rng, &MEMBERS), pick(rng, &OWNERS));
        let acquire = ["EVAL", Script::Acquire.text(), "2", LOCK, NODE_RECORD, owner, &unit, "n1", "0"];
        let words = match rng.u8(..24) {
            0..9 => {
                let (ticket, ttl) =
                    (pick(rng, &["0", "0", "1", "2", "3"]), pick(rng, &["2400000", "3000000"]));
                vec!["EVAL", WAIT, "1", LOCK, member, ticket, ttl]
            }
            9..11 => vec!["EVAL", WAIT, "1", LOCK, member],
            11..14 => [&acquire[..], &[member]].concat(),
            14 => [&acquire[..], &[UNORDERED][..rng.usize(..2)]].concat(),
            15 => vec!["EVAL", Script::AcquireClassic.text(), "1", LOCK, owner, &unit, "", "", member],
            16..19 => vec!["EVAL", Script::Release.text(), "1", LOCK, owner, "channel", "7 7"],
            19 => {
                let end = ["EVAL", Script::End.text(), "2", LOCK, NODE_RECORD, owner, "channel", "7 7"];
                [&end[..], &[&unit, "released", pick(rng, &["7", "7", "always"])]].concat()
            }
            20 => vec!["EVAL", SHOW, "1", LOCK, "2"],
            21 if rng.u8(..4) == 0 => vec!["HDEL", NODE_RECORD, "vote"],
            _ => vec!["DEL", pick(rng, &[LOCK, &turn])],
        };
        words.into_iter().map(str::to_owned).collect()
    };
    (0..40).map(step).collect()
}

fn rounded(reply: RedisReply) -> RedisReply {
    match reply {
        RedisReply::Int(number) if number > TTL_UNIT / 2 => {
            RedisReply::Int((number + TTL_UNIT / 2) / TTL_UNIT * TTL_UNIT)
        }
        RedisReply::Array(parts) => RedisReply::Array(parts.into_iter().map(rounded).collect()),
        other => other,
    }
}

/// Runs a step. Returns its reply, the keys afterwards, and the messages that the listener received.
fn observe(wire: &mut Client, listener: &mut Client, step: &Step) -> Vec<RedisReply> {
    let (list, turn) = (format!("{LIST_PREFIX}{LOCK}"), format!("{TURN_PREFIX}{LOCK}"));
    let mut reply = wire.request(step);
    if step[1] == Script::End.text() {
        reply = Call::script(Script::End, "").normalize(reply);
    }
    let mut seen = vec![reply, wire.request(&["ZRANGE", &list, "0", "-1", "WITHSCORES"])];
    seen.extend([
        wire.request(&["GET", &turn]),
        wire.request(&["PTTL", &turn]),
        wire.request(&["GET", LOCK]),
    ]);
    wire.request(&["PUBLISH", &format!("{CHANNEL_PREFIX}a"), "end"]);
    let is_end = |message: &RedisReply| matches!(message, RedisReply::Array(parts) if parts[2] == RedisReply::Bulk(b"end".to_vec()));
    seen.extend(std::iter::repeat_with(|| listener.read()).take_while(|message| !is_end(message)));
    seen.push(wire.request(&["PTTL", &list]));
    seen.into_iter().map(rounded).collect()
}

#[live]
fn the_wait_list_scripts_agree_with_their_specification() {
    let mut pair = ServerPair::start(Resp::V2);
    let (mut embedded, mut real) = pair.connect();
    for listener in [&mut embedded, &mut real] {
        listener.request(&["SUBSCRIBE", &format!("{CHANNEL_PREFIX}a")]);
    }
    check(60, draw, |steps| {
        pair.request(&["FLUSHALL"]);
        for step in ["claim 7", "admit 7 5 1 3 1 checked "] {
            let words =
                ["EVAL", Script::Join.text(), "1", NODE_RECORD, "upgrade"].into_iter().chain(step.split(' '));
            pair.request(&words.collect::<Vec<_>>());
        }
        for (index, step) in steps.iter().enumerate() {
            let specified = observe(&mut pair.embedded, &mut embedded, step);
            let scripted = observe(&mut pair.real, &mut real, step);
            if specified != scripted {
                return Err(format!(
                    "step {index}: the specification has {specified:?}, and Redis {scripted:?}"
                ));
            }
        }
        Ok(())
    });
}
