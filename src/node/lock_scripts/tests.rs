//! Tests which calls the specification handles. `tests/redis/conformance` compares its replies with those of Redis.

use std::assert_matches;

use super::*;
use crate::node::reply::Reply;
use crate::node::state::{IdGenerator, Identity};
use crate::proto::node::keys::NODE_RECORD;
use crate::proto::node::lua::INDEX;
use crate::proto::wait::waitlist::scripts::UNORDERED;

const OWNER: &str = "0000000000000000000000000000000a";
const LOCK_AND_RECORD: [&str; 2] = ["res", NODE_RECORD];

fn call_script(state: &mut State, script: Script, keys: &[&str], argv: &[&str]) -> Outcome {
    let bytes = |words: &[&str]| -> Vec<_> { words.iter().map(|word| word.to_string().into()).collect() };
    let digest = sha1_smol::Sha1::from(script.text()).digest().to_string();
    run(state, &digest, &bytes(keys), &bytes(argv))
}

/// A node that votes in epoch 7, with counters at 5.
fn voter() -> State {
    let (run_id, replid, ids) = ("a".into(), "b".into(), IdGenerator::from_seed(0));
    let mut state = State::new(Identity { run_id, replid, ids, password: None, durable: false });
    for step in ["", "claim 6", "begin 6", "admit 6 5 9 3 50 checked 0", "raise 6 7 0", "forget 6"] {
        let argv: Vec<_> = ["upgrade"].into_iter().chain(step.split_whitespace()).collect();
        assert_matches!(call_script(&mut state, Script::Join, &[NODE_RECORD], &argv), Some(Ok(_)), "{step}");
    }
    state
}

#[test]
fn the_specification_handles_the_calls_of_this_library() {
    let mut state = voter();
    let mut check = |script, keys: &[&str], argv: &[&str], expected: Reply| {
        assert_eq!(call_script(&mut state, script, keys, argv), Some(Ok(expected)), "{script:?} {argv:?}");
    };
    let ints = |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Int).collect());
    check(Script::Acquire, &LOCK_AND_RECORD, &[OWNER, "100", "n1", "0"], Reply::bulk("6 7"));
    check(Script::Confirm, &LOCK_AND_RECORD, &[OWNER, "8", "n1"], Reply::bulk("8 7"));
    check(Script::Acquire, &LOCK_AND_RECORD, &[OWNER, "100", "n1", "0"], ints(&[0, 8, 100, 1]));
    check(Script::Extend, &["res"], &[OWNER, "200"], Reply::Int(1));
    check(Script::Renew, &LOCK_AND_RECORD, &[OWNER, "300"], Reply::bulk("300 7"));
    check(Script::Release, &["res"], &[OWNER, "channel", "8"], Reply::Int(1));
    check(Script::Acquire, &LOCK_AND_RECORD, &[OWNER, "100", "n1", "-1", UNORDERED], Reply::bulk("9 7"));
    check(
        Script::End,
        &LOCK_AND_RECORD,
        &[OWNER, "channel", "9", "100", "broken", "always"],
        Reply::bulk("100 7"),
    );
    check(Script::End, &LOCK_AND_RECORD, &[OWNER, "channel", "9", "100", "released", "7"], Reply::Int(0));
    check(Script::Renew, &LOCK_AND_RECORD, &[OWNER, "300"], ints(&[-2]));
    check(Script::Acquire, &LOCK_AND_RECORD, &[OWNER, "100", "n1", "0"], ints(&[0]));
}

#[test]
fn the_specification_handles_batches() {
    let mut state = voter();
    let mut check = |script, keys: &[&str], argv: &[&str], expected: &[Reply]| {
        assert_eq!(call_script(&mut state, script, keys, argv), Some(Ok(Reply::Array(expected.to_vec()))));
    };
    let (keys, epoch) = (["x", "y", NODE_RECORD], Reply::bulk("7"));
    let grants = [OWNER, OWNER, "n1", "n1", "6", "100"];
    check(Script::AcquireMany, &keys, &grants, &[epoch.clone(), Reply::Int(2), Reply::bulk("7 7")]);
    check(Script::RenewMany, &keys, &[OWNER, OWNER, "200"], &[epoch]);
    let second_missed = [Reply::bulk("0"), Reply::Int(2), Reply::Int(0)];
    check(Script::ReleaseMany, &["x", "x"], &[OWNER, OWNER, "6"], &second_missed);
}

#[test]
fn a_node_can_leave_every_call_to_lua() {
    let mut state = voter();
    state.interprets_all_scripts = true;
    assert_eq!(call_script(&mut state, Script::Acquire, &LOCK_AND_RECORD, &[OWNER, "100", "n1", "0"]), None);
}

#[test]
fn calls_that_the_specification_cannot_express_are_left_to_lua() {
    let usual = [OWNER, "100", "n1", "0"];
    for argv in
        [&["me", "100", "n1", "0"][..], &[OWNER, "0", "n1", "0"], &[OWNER, "100", "n1", "1e3"], &usual[..3]]
    {
        assert_eq!(call_script(&mut voter(), Script::Acquire, &LOCK_AND_RECORD, argv), None, "{argv:?}");
    }
    for keys in [["k", "k"], [INDEX, NODE_RECORD]] {
        assert_eq!(call_script(&mut voter(), Script::Acquire, &keys, &usual), None, "{keys:?}");
    }
    for (field, data) in [("vote", "1.5"), ("high", "x"), ("version", "2"), ("longest", "50")] {
        let mut state = voter();
        state.keyspace.put_field(NODE_RECORD.as_bytes(), field.as_bytes(), data.as_bytes()).unwrap();
        assert_eq!(call_script(&mut state, Script::Acquire, &LOCK_AND_RECORD, &usual), None, "{field}");
        assert_eq!(call_script(&mut state, Script::Join, &[NODE_RECORD], &["upgrade"]), None, "{field}");
    }
}
