//! Grants that set their key but must not count.
//!
//! In each run, the attempt would win with the grant of X. It must fail instead, and remove its keys.

use futures_util::future::join;
use redfence_proto::redlock::{Input, Output, Reply};
use redfence_proto::{Event, NodeId, Owner, Round};

use crate::harness::{Client, Harness, PendingCall, SECOND};
use crate::world::Host;
use crate::world::log::LogEvent;
use crate::world::pause::PausePoint;

const JOB: &str = "job";
const X: u8 = 0;
const Y: u8 = 1;
const Z: u8 = 2;

const DENIED: &str =
    "ERR The user executing the script can't run this command or subcommand script: 0, on @user_script:1.";

/// A connected client that reaches only X and Y.
fn on_a_bare_quorum() -> (Harness, Client) {
    let mut harness = Harness::new(3, 2);
    let client = harness.client(|builder| builder.auto_join(false).node_timeout(SECOND * 4));
    harness.warm_up(&client, SECOND);
    harness.run_for(SECOND / 10);
    harness.world.refuse(client.host, Z, true);
    (harness, client)
}

fn attempt(client: &Client, name: &'static str) -> PendingCall<()> {
    client.start(async move |caller| _ = caller.locks.lock(name).max_attempts(1).acquire().await)
}

fn await_key(harness: &mut Harness, server: u8) -> Owner {
    harness.until("the key is set", |world| world.key(server, JOB).is_some());
    harness.world.key(server, JOB).expect("the key").0
}

#[track_caller]
fn assert_voided(mut harness: Harness, voided: Owner) {
    harness.run_for(SECOND);
    let unknown = Input::Reply { node: NodeId::new(X.into()), round: Round::Grant, reply: Reply::Unknown };
    let (log, tail) = (&harness.world.log, harness.world.tail());
    let unknown_replies = log.count(|entry| match entry.event {
        LogEvent::Input { owner, input, .. } => (owner, input) == (voided, unknown),
        _ => false,
    });
    let failures = log.count(|entry| match &entry.event {
        LogEvent::Outputs { owner, outputs } if *owner == voided => {
            outputs.iter().any(|output| matches!(output, Output::Event(Event::Failed(_))))
        }
        _ => false,
    });
    assert_eq!((unknown_replies, failures), (1, 1), "{tail}");
    assert_eq!([X, Y].map(|node| harness.world.key(node, JOB)), [None; 2], "{tail}");
    harness.assert_safe();
}

#[test]
fn a_grant_whose_script_was_denied_a_command() {
    let (mut harness, client) = on_a_bare_quorum();
    harness.world.fail_next_grant(X, DENIED);
    attempt(&client, JOB);
    let owner = await_key(&mut harness, X);
    assert_voided(harness, owner);
}

#[test]
fn a_grant_whose_batch_failed() {
    let (mut harness, client) = on_a_bare_quorum();
    harness.world.fail_next_grant(X, "OOM command not allowed when used memory > 'maxmemory'.");
    client.start(async |caller| {
        let attempt = |name| caller.locks.lock(name).max_attempts(1).acquire();
        _ = join(attempt(JOB), attempt("other")).await;
    });
    let owner = await_key(&mut harness, X);
    let batched = harness
        .world
        .log
        .count(|entry| matches!(&entry.event, LogEvent::Served(request) if request.is_batched()));
    assert!(batched > 0, "the grants share a batch");
    assert_voided(harness, owner);
}

#[test]
fn a_grant_whose_request_panicked() {
    let (mut harness, client) = on_a_bare_quorum();
    // On an idle connection, a request runs as a future of its own. It reads the clock after the reply,
    // once the connection has noted the round trip.
    harness.run_for(SECOND * 2);
    harness.world.set_latency(client.host, Host::Node(X), SECOND / 10);
    attempt(&client, JOB);
    let owner = await_key(&mut harness, X);
    let switch = harness.world.pause_switch(client.host).clone();
    let arm = move || switch.on_point(PausePoint::ClockRead, || panic!("an injected panic"));
    harness.world.pause_switch(client.host).on_point(PausePoint::ClockRead, arm);
    assert_voided(harness, owner);
}

#[test]
fn a_grant_whose_handshake_shows_another_epoch() {
    let (mut harness, client) = on_a_bare_quorum();
    let joiner = harness.client(|builder| builder);
    let change_epoch = |harness: &mut Harness| {
        harness.restart_empty(Z);
        harness.finish(&Harness::join(&joiner, |_| {}));
    };
    change_epoch(&mut harness);
    attempt(&client, JOB);
    let owner = await_key(&mut harness, X);
    harness.world.hold(client.host, Host::Node(X));
    change_epoch(&mut harness);
    harness.world.repair(client.host, Host::Node(X));
    assert_voided(harness, owner);
}

/// The client connects before the bootstrap, so its first handshakes show no size.
#[test]
fn a_grant_whose_handshake_shows_another_cluster_size() {
    let mut harness = Harness::new(5, 2);
    let urls = [X, Y, Z].map(|node| format!("redis://{}", Host::Node(node)));
    let client = harness.client(|builder| builder.nodes(urls).auto_join(false));
    harness.finish(&attempt(&client, JOB));
    let joiner = harness.client(|builder| builder);
    harness.warm_up(&joiner, SECOND);
    attempt(&client, JOB);
    let owner = await_key(&mut harness, X);
    assert_voided(harness, owner);
}

/// The address of X leads to the server of Y. The grant follows another's handshake on a new connection.
#[test]
fn a_grant_whose_handshake_shows_a_server_that_is_listed_twice() {
    let (mut harness, client) = on_a_bare_quorum();
    harness.world.refuse(client.host, Z, false);
    harness.world.refuse(client.host, Y, true);
    harness.world.route(client.host, X, Y);
    harness.world.disconnect(Host::Node(X));
    harness.run_for(SECOND / 2);
    attempt(&client, "other");
    harness.world.step();
    attempt(&client, JOB);
    let owner = await_key(&mut harness, Y);
    assert_voided(harness, owner);
}

/// Tries the extension at each step of the reconnection. Only Y's server is reachable, through two addresses.
#[test]
fn an_extension_does_not_count_one_server_twice() {
    for steps in 1..20 {
        let (mut harness, client) = on_a_bare_quorum();
        let guard =
            harness.finish(&client.start(async |caller| caller.locks.try_acquire(JOB).await)).expect("free");
        harness.world.route(client.host, X, Y);
        harness.world.disconnect(Host::Node(X));
        harness.run_for(SECOND / 2);
        attempt(&client, "other");
        (0..steps).for_each(|_| harness.world.step());
        let extended = harness.finish(&client.start(async move |_| guard.extend(SECOND * 10).await.is_ok()));
        assert!(!extended, "after {steps} steps: {}", harness.world.tail());
    }
}

#[test]
fn an_evicting_node_grants_nothing_but_extends_and_releases() {
    let (mut harness, client) = on_a_bare_quorum();
    let held =
        harness.call(&client, async |caller| caller.locks.lock("held").ttl(SECOND * 2).await.expect("free"));
    let try_job = |harness: &mut Harness| {
        harness.run_for(SECOND * 6);
        harness.call(&client, async |caller| caller.locks.try_acquire(JOB).await.map(drop))
    };
    harness.world.set_evicting(&[X]);
    let refused = try_job(&mut harness).expect_err("X is needed for a quorum");
    assert!(refused.to_string().contains("volatile-lru"), "{refused}");
    assert!(held.is_held());
    harness.call(&client, async |_| held.release().await);
    assert_eq!([JOB, "held"].map(|name| harness.world.key(X, name)), [None; 2]);
    harness.world.set_evicting(&[]);
    try_job(&mut harness).expect("the client has recovered");
    harness.assert_safe();
}
