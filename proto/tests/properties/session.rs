//! One session, given arbitrary inputs.

use std::time::Duration;

use proptest::prelude::*;
use redfence_proto::mutant::Mutants;
use redfence_proto::redlock::{AutoExtend, Config, Event, Input, Mode, Operation, Output, Reply};
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Drift, NodeId, Owner, Quorum, Round, Timestamp, Ttl, Vote};

use super::naive::{NaiveSession, Summary};
use super::rules::Monitor;

const OWNER: Owner = Owner::from_bits(0xA);

fn millis(range: std::ops::Range<u64>) -> impl Strategy<Value = Duration> {
    range.prop_map(Duration::from_millis)
}

fn ttls(below: u64) -> impl Strategy<Value = Ttl> {
    (1..below).prop_filter_map("a TTL", Ttl::from_millis)
}

prop_compose! {
    fn configs()(
        nodes in prop_oneof![2 => 1usize..=3, 1 => 1usize..=7],
        classic in prop::bool::weighted(0.2),
        ttl in ttls(60),
        drift in prop_oneof![Just(Drift::default()), Just(Drift::NONE)],
        node_timeout in millis(1..80),
        extend in prop::option::weighted(0.4, (millis(0..30), millis(0..200))),
        extend_slack in millis(0..40),
        (initial, max) in (millis(0..10), millis(0..30)),
        release_rounds in 0u8..5,
    ) -> Config {
        Config {
            quorum: Quorum::of(nodes),
            mode: if classic { Mode::Classic } else { Mode::Fenced },
            ttl,
            drift,
            node_timeout,
            extend: extend.map(|(every, max_hold)| AutoExtend { interval: every, max_hold }),
            extend_slack,
            release_backoff: Backoff { initial, max },
            release_rounds,
            mutants: Mutants::NONE,
        }
    }
}

fn grants() -> impl Strategy<Value = Reply> {
    let vote = (prop_oneof![4 => Just(1u64), 1 => 2u64..4], prop_oneof![9 => Just(1u64), 1 => Just(2u64)]);
    prop_oneof![
        8 => vote.prop_map(|(counter, epoch)| Reply::Vote(Vote { counter, epoch })),
        1 => (0u64..4).prop_map(|counter| Reply::Taken { counter }),
        1 => prop_oneof![3 => failures(), 1 => Just(Reply::Tombstone)],
    ]
}

fn failures() -> impl Strategy<Value = Reply> {
    prop_oneof![Just(Reply::NotMine), Just(Reply::NoVote), Just(Reply::Refused), Just(Reply::Unknown)]
}

/// A round and a reply, which usually fits that round.
fn replies() -> impl Strategy<Value = (Round, Reply)> {
    let extend = prop_oneof![4 => Just(1u32), 1 => 2u32..4].prop_map(Round::Extend);
    let epoch = || prop_oneof![5 => Just(Some(1u64)), 1 => Just(Some(2u64))];
    let held = || (1u64..80, epoch()).prop_map(|(remaining_ttl, epoch)| Reply::Held { remaining_ttl, epoch });
    let ended = (prop::option::of(Just(1u64)), epoch())
        .prop_map(|(remaining_ttl, epoch)| Reply::Ended { remaining_ttl, epoch });
    let extended = prop_oneof![
        30 => held(),
        10 => failures(),
        2 => Just(Reply::Taken { counter: 0 }),
        1 => Just(Reply::Tombstone),
    ];
    let released = prop_oneof![4 => Just(Reply::Released), 1 => ended, 2 => failures()];
    let round =
        prop_oneof![Just(Round::Grant), Just(Round::Confirm), Just(Round::Extend(1)), Just(Round::Release)];
    let absurd = prop_oneof![grants(), Just(Reply::Extended), Just(Reply::Released), held(),];
    prop_oneof![
        6 => (Just(Round::Grant), grants()),
        3 => (Just(Round::Confirm), grants()),
        8 => (extend, extended),
        2 => (Just(Round::Restore(1)), grants()),
        3 => (Just(Round::Release), released),
        1 => (round, absurd),
    ]
}

fn inputs() -> impl Strategy<Value = Input> {
    // Some replies come from nodes outside the cluster.
    let nodes = prop_oneof![15 => 0usize..3, 15 => 0usize..7, 1 => 7usize..16].prop_map(NodeId::new);
    prop_oneof![
        20 => (nodes, replies()).prop_map(|(node, (round, reply))| Input::Reply { node, round, reply }),
        2 => Just(Input::Wake),
        2 => ttls(80).prop_map(|ttl| Input::Extend { ttl }),
        1 => Just(Input::Release),
    ]
}

/// Inputs and how long after the one before each comes, in microseconds.
fn sequences() -> impl Strategy<Value = Vec<(u64, Input)>> {
    // Whole milliseconds meet deadlines exactly.
    let whole = (1u64..6).prop_map(|millis| millis * 1_000);
    let pause = prop_oneof![9 => Just(0u64), 4 => whole, 3 => 1u64..3_000, 1 => 3_000u64..40_000];
    prop::collection::vec((pause, inputs()), 0..60)
}

/// Adapts a reply to classic mode, in which nodes return no counters.
fn adapt_to_mode(config: &Config, input: Input) -> Input {
    match input {
        Input::Reply { node, round, reply: Reply::Vote(_) | Reply::Held { .. } | Reply::Ended { .. } }
            if config.mode == Mode::Classic =>
        {
            let reply = match round {
                Round::Extend(_) => Reply::Extended,
                Round::Release => Reply::Released,
                _ => Reply::Vote(Vote::CLASSIC),
            };
            Input::Reply { node, round, reply }
        }
        other => other,
    }
}

fn play(config: Config, sequence: &[(u64, Input)]) -> (Monitor, Timestamp) {
    let mut now = Timestamp::from_millis(5);
    let mut monitor = Monitor::start(config, OWNER, 0, now);
    for &(pause, input) in sequence {
        now = Timestamp::from_micros(now.as_micros() + pause);
        monitor.handle(now, adapt_to_mode(&config, input));
    }
    (monitor, now)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn a_session_agrees_with_the_naive_implementation(config in configs(), sequence in sequences()) {
        let config = Config { extend: None, ..config };
        let (monitor, _) = play(config, &sequence);
        let naive = NaiveSession { config: &config, start: monitor.start, inputs: &monitor.inputs };
        let is_compared = |event: &Event| !matches!(event, Event::Released(_));
        let confirm = |(_, output): &(Timestamp, Output)| match *output {
            Output::Send { operation: Operation::Confirm { counter, .. }, .. } => Some(counter),
            _ => None,
        };
        let summary = Summary {
            events: monitor.events().into_iter().filter(is_compared).collect(),
            confirms: monitor.outputs.iter().filter_map(confirm).collect(),
            held: monitor.session.held(),
        };
        prop_assert_eq!(summary, naive.summary());
    }

    /// `Monitor` checks the rules at each step. Afterwards no node replies, and only the timers fire.
    #[test]
    fn a_session_follows_the_rules_and_terminates_without_replies(config in configs(), sequence in sequences()) {
        let (mut monitor, now) = play(config, &sequence);
        let mut wakes = 0;
        while monitor.wake(now).is_some() {
            wakes += 1;
            prop_assert!(wakes < 1_000, "no end: {:?}", monitor.session);
        }
        if !monitor.session.is_done() {
            let lost = monitor.events().iter().any(|event| matches!(event, Event::Lost(_)));
            prop_assert!(lost, "it waits for nothing: {:?}", monitor.session);
            let now = monitor.inputs.last().map_or(now, |&(at, _)| at);
            monitor.handle(now, Input::Release);
            for _ in 0..20 {
                monitor.wake(now);
            }
        }
        prop_assert!(monitor.session.is_done());
        let lost_or_held = monitor.events().iter().any(|event| matches!(event, Event::Acquired { .. }));
        let released = monitor.events().iter().any(|event| matches!(event, Event::Released(_)));
        prop_assert_eq!(lost_or_held, released, "who asks for a release is told what became of it");
    }

    /// The exception is a session with nothing left to do, which may finish.
    #[test]
    fn waking_early_changes_nothing(config in configs(), sequence in sequences()) {
        let mut now = Timestamp::from_millis(5);
        let mut monitor = Monitor::start(config, OWNER, 0, now);
        for (pause, input) in sequence {
            now = Timestamp::from_micros(now.as_micros() + pause);
            if monitor.session.poll_timeout(&config).is_none_or(|at| now < at) {
                let before = monitor.session.clone();
                prop_assert_eq!(monitor.handle(now, Input::Wake), []);
                prop_assert!(monitor.session == before || monitor.session.is_done());
            }
            monitor.handle(now, adapt_to_mode(&config, input));
        }
    }
}
