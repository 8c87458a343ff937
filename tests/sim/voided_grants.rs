//! Grants that set their key but must not count.
//!
//! In each run, the attempt would win with the grant of X. It must fail instead, and remove its keys.

use futures_util::future::join;
use redfence_proto::{Event, Input, NodeId, Output, Owner, Reply, Round};

use crate::stage::{Client, Pending, SECOND, Stage};
use crate::world::Host;
use crate::world::log::What;
use crate::world::pause::Point;

const JOB: &str = "job";
const X: u8 = 0;
const Y: u8 = 1;
const Z: u8 = 2;

const DENIED: &str =
    "ERR The user executing the script can't run this command or subcommand script: 0, on @user_script:1.";

/// A connected client that reaches only X and Y.
fn on_a_bare_quorum() -> (Stage, Client) {
    let mut stage = Stage::new(3, 2);
    let client = stage.client(|builder| builder.auto_join(false).node_timeout(SECOND * 4));
    stage.warm(&client, SECOND);
    stage.pass(SECOND / 10);
    stage.world.refuse(client.host, Z, true);
    (stage, client)
}

fn attempt(client: &Client, name: &'static str) -> Pending<()> {
    client.start(async move |caller| _ = caller.locks.lock(name).max_attempts(1).acquire().await)
}

fn await_key(stage: &mut Stage, server: u8) -> Owner {
    stage.until("the key is set", |world| world.key(server, JOB).is_some());
    stage.world.key(server, JOB).expect("the key").0
}

#[track_caller]
fn assert_voided(mut stage: Stage, voided: Owner) {
    stage.pass(SECOND);
    let unknown = Input::Reply { node: NodeId::new(X.into()), round: Round::Grant, reply: Reply::Unknown };
    let (log, tail) = (&stage.world.log, stage.world.tail());
    let doubts = log.count(|entry| match entry.what {
        What::Input { owner, input, .. } => (owner, input) == (voided, unknown),
        _ => false,
    });
    let failures = log.count(|entry| match &entry.what {
        What::Outputs { owner, outputs } if *owner == voided => {
            outputs.iter().any(|output| matches!(output, Output::Event(Event::Failed(_))))
        }
        _ => false,
    });
    assert_eq!((doubts, failures), (1, 1), "{tail}");
    assert_eq!([X, Y].map(|node| stage.world.key(node, JOB)), [None; 2], "{tail}");
    stage.assert_safe();
}

#[test]
fn a_grant_whose_script_was_denied_a_command() {
    let (mut stage, client) = on_a_bare_quorum();
    stage.world.fail_next_grant(X, DENIED);
    attempt(&client, JOB);
    let owner = await_key(&mut stage, X);
    assert_voided(stage, owner);
}

#[test]
fn a_grant_whose_batch_failed() {
    let (mut stage, client) = on_a_bare_quorum();
    stage.world.fail_next_grant(X, "OOM command not allowed when used memory > 'maxmemory'.");
    client.start(async |caller| {
        let attempt = |name| caller.locks.lock(name).max_attempts(1).acquire();
        _ = join(attempt(JOB), attempt("other")).await;
    });
    let owner = await_key(&mut stage, X);
    let batched = stage.world.log.count(|entry| matches!(&entry.what, What::Served(one) if one.is_batched()));
    assert!(batched > 0, "the grants share a batch");
    assert_voided(stage, owner);
}

#[test]
fn a_grant_whose_request_panicked() {
    let (mut stage, client) = on_a_bare_quorum();
    // On an idle connection, a request runs as a future of its own. It reads the clock after the reply.
    stage.pass(SECOND * 2);
    stage.world.slow(client.host, Host::Node(X), SECOND / 10);
    attempt(&client, JOB);
    let owner = await_key(&mut stage, X);
    stage.world.pauses(client.host).on_point(Point::ClockRead, || panic!("an injected panic"));
    assert_voided(stage, owner);
}

#[test]
fn a_grant_whose_handshake_shows_another_epoch() {
    let (mut stage, client) = on_a_bare_quorum();
    let joiner = stage.client(|builder| builder);
    let change_epoch = |stage: &mut Stage| {
        stage.restart_empty(Z);
        stage.finish(&Stage::join(&joiner, |_| {}));
    };
    change_epoch(&mut stage);
    attempt(&client, JOB);
    let owner = await_key(&mut stage, X);
    stage.world.hold(client.host, Host::Node(X));
    change_epoch(&mut stage);
    stage.world.mend(client.host, Host::Node(X));
    assert_voided(stage, owner);
}

/// The client connects before the bootstrap, so its first handshakes show no size.
#[test]
fn a_grant_whose_handshake_shows_another_cluster_size() {
    let mut stage = Stage::new(5, 2);
    let urls = [X, Y, Z].map(|node| format!("redis://{}", Host::Node(node)));
    let client = stage.client(|builder| builder.nodes(urls).auto_join(false));
    stage.finish(&attempt(&client, JOB));
    let joiner = stage.client(|builder| builder);
    stage.warm(&joiner, SECOND);
    attempt(&client, JOB);
    let owner = await_key(&mut stage, X);
    assert_voided(stage, owner);
}

/// The address of X leads to the server of Y. The grant follows another's handshake on a new connection.
#[test]
fn a_grant_whose_handshake_shows_a_server_that_is_listed_twice() {
    let (mut stage, client) = on_a_bare_quorum();
    stage.world.refuse(client.host, Z, false);
    stage.world.refuse(client.host, Y, true);
    stage.world.route(client.host, X, Y);
    stage.world.disconnect(Host::Node(X));
    stage.pass(SECOND / 2);
    attempt(&client, "other");
    stage.world.step();
    attempt(&client, JOB);
    let owner = await_key(&mut stage, Y);
    assert_voided(stage, owner);
}

/// Likewise for an extension, at each moment of the reconnection. Only the server of Y is reachable.
#[test]
fn an_extension_does_not_count_one_server_twice() {
    for steps in 1..20 {
        let (mut stage, client) = on_a_bare_quorum();
        let guard =
            stage.finish(&client.start(async |caller| caller.locks.try_acquire(JOB).await)).expect("free");
        stage.world.route(client.host, X, Y);
        stage.world.disconnect(Host::Node(X));
        stage.pass(SECOND / 2);
        attempt(&client, "other");
        (0..steps).for_each(|_| stage.world.step());
        let extended = stage.finish(&client.start(async move |_| guard.extend(SECOND * 10).await.is_ok()));
        assert!(!extended, "after {steps} steps: {}", stage.world.tail());
    }
}
