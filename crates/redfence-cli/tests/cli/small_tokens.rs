//! `redfence init --floor 0`, which starts tokens as `init` did in 0.2.0.

use crate::servers::Servers;

#[test]
fn a_floor_of_zero_gives_new_nodes_small_tokens_and_lowers_no_others() {
    let token = |nodes: &Servers| {
        nodes.redfence(&["acquire", "r"]).expect(0).json()["token"].as_u64().expect("a token")
    };
    let small = Servers::start(3);
    small.redfence(&["init", "--floor", "0"]).expect(0);
    assert_eq!(token(&small), 2);

    let running = Servers::start(3);
    running.redfence(&["init"]).expect(0);
    running.redfence(&["init", "--floor", "0"]).expect(0);
    assert!(token(&running) > u64::from(u32::MAX));
}
