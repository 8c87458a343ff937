use super::{MOMENT, TTL, stage};
use crate::stage::Stage;

#[test]
fn rejoins_keep_the_value_of_a_term_that_no_process_knows() {
    let (mut stage, [granting, other]) = stage();
    let token = stage.call(&granting, async |caller| {
        let request = caller.locks.election("e").request("a:1").unwrap();
        request.ttl(TTL * 60).acquire_portable().await.unwrap().token()
    });
    stage.pass(MOMENT);
    stage.world.crash(granting.host);
    for node in 0..3 {
        stage.restart_empty(node);
        stage.finish(&Stage::join(&other, |_| {}));
    }
    let leader = stage.call(&other, async |caller| caller.locks.election("e").leader().await.unwrap());
    assert_eq!(leader.map(|leader| (leader.token, leader.value)), token.zip(Some("a:1".into())));
}

#[test]
fn the_value_survives_a_process_that_dies_right_after_an_extension() {
    let (mut stage, [granting, other]) = stage();
    let term = stage.call(&granting, async |caller| {
        caller.locks.election("e").request("a:1").unwrap().acquire_portable().await.unwrap()
    });
    stage.pass(TTL * 2 / 3);
    stage.call(&granting, async move |_| term.extend(TTL).await.unwrap());
    stage.world.node_hosts().for_each(|node| stage.world.cut(granting.host, node));
    stage.world.crash(granting.host);
    stage.pass(TTL * 2 / 3);
    let leader = stage.call(&other, async |caller| caller.locks.election("e").leader().await.unwrap());
    assert_eq!(leader.unwrap().value, "a:1");
}
