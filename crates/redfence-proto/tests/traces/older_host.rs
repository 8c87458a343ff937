//! A host written for release 0.3.0 knows neither `Session::operation` nor `perform`.

#![allow(deprecated)]

use std::time::Duration;

use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, execute};
use redfence_proto::retry::Backoff;
use redfence_proto::session::{Config, Mode};
use redfence_proto::{Drift, Input, Output, Owner, Quorum, Session, Timestamp, Ttl};

#[test]
fn a_host_that_executes_plain_requests_acquires_extends_and_releases() {
    let ttl = Ttl::from_millis(10_000).unwrap();
    let config = Config {
        quorum: Quorum::of(3),
        mode: Mode::Fenced,
        ttl,
        drift: Drift::NONE,
        node_timeout: Duration::from_secs(1),
        extend: None,
        extend_slack: Duration::ZERO,
        release_backoff: Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) },
        release_rounds: 3,
        mutants: Mutants::NONE,
    };
    let mut nodes = [NodeState::member(1, 0); 3];
    let (mut outputs, mut events) = (Vec::new(), Vec::new());
    let mut session = Session::<3>::new(&config, Owner::from_bits(7), 0, Timestamp::ORIGIN, &mut outputs);
    for (millis, input) in [(0, Input::Wake), (3_000, Input::Extend { ttl }), (4_000, Input::Release)] {
        let now = Timestamp::from_millis(millis);
        session.handle(&config, now, input, &mut outputs);
        while !outputs.is_empty() {
            match outputs.remove(0) {
                Output::Send { to, round, request } => {
                    for node in to.iter() {
                        let reply = execute(&mut nodes[node.index()], request).unwrap();
                        session.handle(&config, now, Input::Reply { node, round, reply }, &mut outputs);
                    }
                }
                Output::Event(event) => events.push(event.to_string()),
            }
        }
    }
    let expected =
        ["acquired token 1 until 10000.000ms", "extended 1 until 13000.000ms", "release: released"];
    assert_eq!(events, expected);
    assert!(session.is_done() && nodes.iter().all(|node| node.lock.is_none()));
}
