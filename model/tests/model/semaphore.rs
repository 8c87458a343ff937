//! The two designs of a semaphore, decided by stateright.

use redfence_model::smaller::semaphore::{Design, PERMITS, Verdict};

use crate::cli::{explore, text};

#[test]
fn counting_admits_three_clients_that_each_miss_another_node() {
    let Verdict::Violated(steps) = Design::Counting.search() else { panic!("no counterexample") };
    assert_eq!(steps.len(), 6);
    let (_, last) = &steps[5];
    assert_eq!(last.holders(), ["A", "B", "C"]);
    assert_eq!(last.grants().map(|clients| clients.len()), [PERMITS; 3]);
}

#[test]
fn the_command_prints_the_counterexample_and_the_sound_design() {
    let output = explore(&["semaphore"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let printed = text(&output.stdout);
    assert!(printed.contains("on each node: at-most-k-holders violated in 6 steps"), "{printed}");
    assert!(printed.lines().any(|line| line.starts_with("6. node") && line.ends_with("A B C")), "{printed}");
    assert!(printed.contains("for each permit: at-most-k-holders holds"), "{printed}");
}
