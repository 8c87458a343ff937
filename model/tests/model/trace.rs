//! Tests the recording of traces: paths, messages, leases and keys.

use redfence_model::checker::Control;
use redfence_model::checker::registry::Entry;
use redfence_model::explorer::trace::{self, Error, MarkKind, SCHEMA, Trace};
use redfence_model::world::Property;
use redfence_model::world::scenario::{self, Scenario};

fn find_scenario(name: &str) -> Scenario {
    scenario::find(name).expect("a scenario of this name")
}

fn shortest(name: &str, property: Property) -> (Vec<usize>, Trace) {
    let scenario = find_scenario(name);
    let path = Entry::from(scenario.clone())
        .shortest(property.as_str(), &Control::default())
        .expect("not ended")
        .expect("a path");
    let trace = trace::record(&scenario, &path).expect("every step of it is possible");
    (path, trace)
}

#[test]
fn the_shortest_path_is_as_long_as_expected_and_ends_with_the_violation() {
    let cases = [
        ("s1-clock-jump", Property::MutualExclusion),
        ("s3-empty-restart", Property::MutualExclusion),
        ("s6-failover", Property::NoLostUpdate),
        ("fact4-fence-on-writes", Property::NoLostUpdate),
        ("f3-no-write-back", Property::TokenOrder),
        ("l1-jump-back", Property::Orphan),
    ];
    for (name, property) in cases {
        let (path, trace) = shortest(name, property);
        let expected = find_scenario(name)
            .expect
            .iter()
            .find(|expect| expect.property == property)
            .expect("asked")
            .steps;
        assert_eq!(Some(path.len()), expected, "{name}");
        assert_eq!(trace.path().as_ref(), Some(&path), "{name}");
        let violated = |step: usize| trace.moment(step).violated.contains(&property.name());
        assert!(violated(path.len()) && !violated(path.len() - 1), "{name}");
        let last = trace.steps.last().expect("a step");
        assert!(last.marks.iter().any(|mark| mark.kind == MarkKind::Violation), "{name}: {:?}", last.marks);
    }
}

#[test]
fn an_invariant_that_holds_has_no_path() {
    let none = Entry::from(find_scenario("fact7-classic")).shortest("mutual-exclusion", &Control::default());
    assert_eq!(none, Ok(None));
}

#[test]
fn a_stopped_search_returns_an_error() {
    let control = Control::default();
    control.stop.store(true, std::sync::atomic::Ordering::Relaxed);
    let ended = Entry::from(find_scenario("fact7-classic")).shortest("mutual-exclusion", &control);
    assert_eq!(ended, Err(Error::Ended));
}

#[test]
fn the_violation_has_two_valid_leases_but_only_one_quorum_of_keys() {
    let (_, trace) = shortest("s3-empty-restart", Property::MutualExclusion);
    let last = trace.moment(trace.steps.len());
    assert!(
        last.clients.iter().all(|client| client.in_validity && client.validity_left == Some(2)),
        "{last:?}"
    );
    let keys = |lane: &str| {
        let of = |node: &&trace::Node| node.key.as_ref().is_some_and(|key| key.client == lane);
        last.nodes.iter().filter(of).count()
    };
    assert_eq!([keys("A"), keys("B")].iter().sum::<usize>(), 3);
    assert_eq!([keys("A"), keys("B")].iter().min(), Some(&1), "one of them is a holder without a quorum");
}

#[test]
fn messages_arrive_after_they_are_sent_and_replies_follow_requests() {
    let (_, trace) = shortest("s1-clock-jump", Property::NoLostUpdate);
    assert!(!trace.messages.is_empty());
    let lanes: Vec<&str> = trace.lanes.iter().map(|lane| lane.id.as_str()).collect();
    for message in &trace.messages {
        assert!(
            lanes.contains(&message.from.as_str()) && lanes.contains(&message.to.as_str()),
            "{message:?}"
        );
        let after = message.arrives.or(message.lost);
        assert!(after.is_none_or(|after| after >= message.sent && after <= trace.steps.len()), "{message:?}");
        if message.answer {
            let is_its_request = |other: &trace::Message| {
                !other.answer
                    && (&other.from, &other.to) == (&message.to, &message.from)
                    && other.arrives == Some(message.sent)
            };
            assert!(trace.messages.iter().any(is_its_request), "nobody asked for {message:?}");
        }
    }
    let writes =
        trace.messages.iter().filter(|message| message.to == "resource" && message.label == "write 1");
    assert!(writes.count() >= 1);
}

/// Extends `path` with the first enabled action whose description contains `text`.
fn choose(scenario: &Scenario, path: &mut Vec<usize>, text: &str) {
    let choices = trace::choices(scenario, path).expect("possible");
    let found = choices.iter().find(|choice| choice.sentence.contains(text));
    path.push(found.unwrap_or_else(|| panic!("nothing says {text}: {choices:?}")).action);
}

#[test]
fn a_request_given_up_arrives_late() {
    let scenario = find_scenario("l3-late-grant");
    let mut path = Vec::new();
    for text in
        ["A starts", "A gives up waiting for node 0", "late, over the old connection: node 0 grants A"]
    {
        choose(&scenario, &mut path, text);
    }
    let trace = trace::record(&scenario, &path).expect("possible");
    let late: Vec<_> = trace.messages.iter().filter(|message| message.late).collect();
    assert_eq!(late.len(), 1);
    assert_eq!((late[0].sent, late[0].arrives, late[0].lost), (1, Some(3), None));
    assert_eq!(trace.steps.iter().map(|step| step.fault).collect::<Vec<_>>(), [false, true, false]);
}

#[test]
fn a_fork_takes_another_action_and_goes_on() {
    let scenario = find_scenario("s3-empty-restart");
    let (path, original) = shortest("s3-empty-restart", Property::MutualExclusion);
    let choices = trace::choices(&scenario, &path[..8]).expect("possible");
    let other = choices.iter().find(|choice| choice.action != path[8]).expect("more than one choice");
    let fork = [&path[..8], &[other.action]].concat();
    let forked = trace::record(&scenario, &fork).expect("possible");
    assert_eq!(forked.steps[..8], original.steps[..8]);
    assert_eq!(forked.steps[8].sentence, other.sentence);
    let last = trace::choices(&scenario, &path[..10]).expect("possible");
    assert!(last.iter().any(|choice| choice.violates == ["mutual-exclusion"]), "{last:?}");
}

#[test]
fn an_impossible_action_is_an_error_that_says_what_is_possible() {
    let scenario = find_scenario("s3-empty-restart");
    let error = trace::record(&scenario, &[0, 999]).expect_err("impossible");
    let Error::Impossible { step: 2, action: 999, choices } = error else { panic!("{error:?}") };
    assert!(choices > 0);
    assert!(error.to_string().contains(&format!("action 999 of {choices}")), "{error}");
    assert_eq!(trace::choices(&scenario, &[999]).map_err(|error| error.to_string().len() > 10), Err(true));
}

#[test]
fn a_counterexample_cannot_be_completed_in_its_repair() {
    let (path, _) = shortest("s3-empty-restart", Property::MutualExclusion);
    let failure = find_scenario("s3-empty-restart");
    let repair = find_scenario("s3-empty-restart-repaired");
    let followed = trace::follow(&failure, &path, &repair).expect("possible");
    assert!(followed.len() < path.len(), "the repaired world does not go along to the end");
    let trace = trace::record(&repair, &followed).expect("possible");
    assert_eq!(trace.first_violation(), None);
    assert_eq!(trace::follow(&failure, &path, &failure), Ok(path));
}

#[test]
fn a_trace_survives_being_written_and_read() {
    let (_, trace) = shortest("fact4-fence-on-writes", Property::NoLostUpdate);
    assert_eq!(trace.schema, SCHEMA);
    let text = trace.to_json().expect("text");
    let read = Trace::from_json(&text).expect("a trace");
    assert_eq!(read, trace);
}

#[test]
fn every_scenario_can_begin() {
    for scenario in scenario::everything() {
        let choices = trace::choices(&scenario, &[]).expect("possible");
        assert!(!choices.is_empty(), "{}", scenario.name);
        let trace = trace::record(&scenario, &[choices[0].action]).expect("possible");
        assert_eq!(trace.steps.len(), 1, "{}", scenario.name);
    }
}

#[test]
fn a_step_announces_each_release_before_a_node_executes_it() {
    for name in ["s10-pause-one-node", "s10-pause-after-check-repaired"] {
        let scenario = find_scenario(name);
        let mut executed = 0;
        for stride in 0..40 {
            let mut path = Vec::new();
            let mut history = String::new();
            for step in 1..=30 {
                let choices = trace::choices(&scenario, &path).expect("possible");
                let Some(index) = (stride * step / 3_usize).checked_rem(choices.len()) else { break };
                let choice = &choices[index];
                for client in ["A", "B"] {
                    if choice.sentence.contains(&format!("executes {client}'s release")) {
                        assert!(history.contains(&format!("{client} sends releases")), "{name}:\n{history}");
                        executed += 1;
                    }
                }
                history += &format!("{}\n", choice.sentence);
                path.push(choice.action);
            }
        }
        assert!(executed > 0, "{name}: no walk executes a release");
    }
}

/// The sentence of the path's last step.
fn last_sentence(name: &str, path: &[usize]) -> String {
    let trace = trace::record(&find_scenario(name), path).expect("possible");
    trace.steps.last().expect("a step").sentence.clone()
}

#[test]
fn a_tick_announces_the_expiry_of_a_lease_whose_session_ends_with_it() {
    let sentence = last_sentence("s10-pause-one-node", &[0, 0, 0, 0, 3, 3]);
    assert!(sentence.starts_with("one tick passes; A's lease has expired"), "{sentence}");
}

#[test]
fn a_lease_expires_during_a_pause_and_its_client_sees_that_later() {
    let path = [1, 1, 1, 1, 1, 2, 2, 2, 0, 2, 0, 0, 0, 0, 0, 1];
    assert_eq!(last_sentence("s10-pause-one-node", &path[..8]), "one tick passes; B's lease expires");
    let sentence = last_sentence("s10-pause-one-node", &path);
    assert!(
        sentence.contains("B's lease has expired, but its write is already past the last check"),
        "{sentence}"
    );
    // Here B pauses before that check.
    let sentence = last_sentence("s10-pause-one-node", &[1, 1, 1, 1, 2, 2, 2, 1]);
    assert!(sentence.contains("B sees that its lease has expired"), "{sentence}");
}

#[test]
fn a_fast_clock_shortens_only_a_key_that_the_step_sets() {
    let release = [0, 2, 7, 3];
    let refusal = [0, 2, 6, 10, 10, 9];
    for path in [&release[..], &refusal] {
        let sentence = last_sentence("fact8-drift-and-pause", path);
        assert!(sentence.ends_with("its fast clock has no effect here"), "{sentence}");
    }
    let grant = last_sentence("fact8-drift-and-pause", &[0, 3]);
    assert!(grant.ends_with("the key will expire 1 tick early"), "{grant}");
}

#[test]
fn a_release_behind_a_pending_request_is_announced_as_such() {
    let sentence = last_sentence("s10-pause-one-node", &[0, 3, 3]);
    assert!(sentence.ends_with("A sends releases after its pending requests"), "{sentence}");
}
