//! An operator's token floor, which only its Lua script defines.

use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::Script;
use redfence_testing::resp::Frame;

use crate::harness::{Harness, SECOND};

const SLOTS: usize = 16_384;

#[test]
fn a_floor_raises_the_counter_of_every_slot() {
    const FLOOR: u64 = 8_000_000_000_000_000;
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder);
    harness.warm_up(&client, SECOND);
    let fields: Vec<_> = (0..SLOTS).map(|slot| format!("n{slot}")).collect();
    for field in &fields {
        harness.world.command(0, &["HSET", NODE_RECORD, field, "1"]);
    }
    let amendment = ["EVAL", Script::Amend.text(), "1", NODE_RECORD, &FLOOR.to_string(), "0"];
    assert_eq!(harness.world.command(0, &amendment), Frame::Int(1));
    let raised = Frame::Array(vec![Frame::Bulk(FLOOR.to_string().into_bytes())]);
    let missed =
        fields.iter().find(|field| harness.world.command(0, &["HMGET", NODE_RECORD, field]) != raised);
    assert_eq!(missed, None);
}
