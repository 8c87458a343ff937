//! Each caption of the tour is true of its trace.

use redfence_model::explorer::tour::{Claim, Run, Scene, lessons};
use redfence_model::explorer::trace::{Node, Step, Trace, stored_value};
use redfence_model::world::scenario::{self, Verdict};

fn is_true(claim: Claim, trace: &Trace, steps: &[Step]) -> bool {
    let last = steps.last().expect("a scene has steps");
    let after = &last.after;
    let nodes = |field: fn(&Node) -> u64| after.nodes.iter().map(field).collect::<Vec<_>>();
    match claim {
        Claim::Step(text) => steps.iter().any(|step| step.sentence.contains(text)),
        Claim::Holders(names) => {
            let holders = after.clients.iter().filter(|client| client.in_validity);
            holders.map(|client| client.lane.as_str()).collect::<String>() == names
        }
        Claim::Keys(names) => {
            let owners =
                after.nodes.iter().map(|node| node.key.as_ref().map_or("-", |key| key.client.as_str()));
            owners.collect::<String>() == names
        }
        Claim::Lives(ticks) => nodes(|node| node.key.as_ref().and_then(|key| key.left).unwrap_or(0)) == ticks,
        Claim::Counters(counters) => nodes(|node| node.number) == counters,
        Claim::Epochs(epochs) => nodes(|node| node.epoch.unwrap_or(0)) == epochs,
        Claim::Token(client, token) => after.clients[usize::from(client)].token == Some(token),
        Claim::Paused(client) => after.clients[usize::from(client)].pace == "paused",
        Claim::Value(value) => stored_value(trace, last.number) == value.to_string(),
        Claim::Mark(mark) => after.resource.is_some_and(|resource| resource.mark == mark),
    }
}

fn runs(name: &str) -> [Run; 2] {
    let lesson = lessons().find(|lesson| lesson.name == name).expect("a lesson");
    lesson.runs().unwrap_or_else(|error| panic!("{name}: {error}"))
}

#[test]
fn every_caption_is_true_of_its_steps() {
    let mut wrong = Vec::new();
    for Run { trace, scenes } in lessons().flat_map(|lesson| runs(lesson.name)) {
        for (Scene(caption, _, claims), numbers) in scenes {
            assert!(!claims.is_empty(), "nothing checks \"{caption}\"");
            let steps = &trace.steps[numbers.start() - 1..*numbers.end()];
            let untrue = claims.iter().filter(|claim| !is_true(**claim, &trace, steps));
            wrong.extend(untrue.map(|claim| format!("{}: \"{caption}\": {claim:?}", trace.scenario)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_failure_ends_in_the_violation_that_its_repair_excludes() {
    for lesson in lessons() {
        let violates =
            |run: &Run| run.trace.moments().position(|m| m.violated.contains(&lesson.property.name()));
        let [failure, repair] = runs(lesson.name);
        let (_, last_scene) = failure.scenes.last().expect("a scene");
        assert!(violates(&failure).is_some_and(|step| last_scene.contains(&step)), "{}", lesson.name);
        assert_eq!(violates(&repair), None, "{}", lesson.name);
        let searched = scenario::find(lesson.sides[1].scenario).expect("a scenario");
        let holds =
            searched.expect.iter().any(|e| (e.property, e.verdict) == (lesson.property, Verdict::Holds));
        assert!(holds, "{}", lesson.name);
    }
}

#[test]
fn the_first_lesson_is_kleppmanns_schedule_with_one_holder_at_a_time() {
    assert_eq!(lessons().next().map(|lesson| lesson.name), Some("pause"));
    let endings = ["A's write of 1 is accepted", "the resource rejects A's write of 1"];
    for (Run { trace, .. }, ending) in runs("pause").iter().zip(endings) {
        let mut steps = trace.steps.iter();
        for event in
            ["A has the lock", "A PAUSES", "key expires", "B has the lock", "B's write", "A resumes", ending]
        {
            assert!(steps.any(|step| step.sentence.contains(event)), "{}: {event}", trace.scenario);
        }
        assert!(trace.moments().all(|moment| moment.clients.iter().filter(|c| c.in_validity).count() <= 1));
    }
}

#[test]
fn the_first_lesson_ends_with_both_increments_only_in_its_repair() {
    let stale_writes =
        runs("pause").map(|run| run.trace.steps.iter().position(|it| it.sentence.contains("A's write")));
    assert_eq!(stale_writes[0], stale_writes[1], "the sides are in step until the resource decides");
    for (Run { trace, .. }, value) in runs("pause").iter().zip(["1", "2"]) {
        assert_eq!(stored_value(trace, trace.steps.len()), value, "{}", trace.scenario);
        let accepted = trace.steps.iter().filter(|step| step.sentence.contains("is accepted"));
        assert_eq!(accepted.count(), 2, "{}", trace.scenario);
        assert!(trace.steps.iter().all(|step| !step.sentence.contains("A sees")), "A ignores no check");
    }
}

#[test]
fn a_schedule_that_is_not_possible_names_its_step() {
    use redfence_model::explorer::trace::{Error, perform};
    use redfence_model::world::{Action, Move};
    let scenario = scenario::find("fact7-classic").expect("a scenario");
    let moves = [Move::Do(Action::Begin { client: 0, hint: 0, slow: 0 }), Move::Do(Action::Write(0))];
    assert_eq!(perform(&scenario, &[&moves]).err(), Some(Error::Unscheduled { step: 2 }));
}
