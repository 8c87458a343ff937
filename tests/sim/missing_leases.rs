//! Valid leases that a node does not show, because it has loaded an old dump or could not index them (R27).

use std::assert_matches;
use std::time::Duration;

use redfence::ExtendError;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{LockState, Overview, ReleaseOutcome};
use redfence_proto::Owner;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::lua::{INDEX, UNLISTED};

use crate::harness::{Client, Harness, SECOND};
use crate::world::Host;
use crate::world::caller::LeaseHandle;

const JOB: &str = "job";
const TTL: Duration = Duration::from_secs(3);

#[track_caller]
fn acquire(harness: &mut Harness, client: &Client) -> LeaseHandle {
    harness.call(client, async |caller| caller.acquire(JOB, TTL, TTL * 3).await).expect("granted in time")
}

fn load_dumps(harness: &mut Harness, nodes: &[u8]) {
    for &node in nodes {
        assert!(harness.world.load_dump(node));
        harness.world.restart(Host::Node(node));
    }
    harness.run_for(SECOND / 10);
}

/// Every node loads a dump from before the first lock, so only the client remembers a TTL.
fn dump_without_a_ttl(mutants: Mutants) -> Harness {
    let mut harness = Harness::mutated(3, 1, mutants);
    let client = harness.client(|builder| builder);
    harness.finish(&Harness::join(&client, |_| {}));
    (0..3).for_each(|node| harness.world.save_dump(node));
    acquire(&mut harness, &client);
    load_dumps(&mut harness, &[0, 1, 2]);
    acquire(&mut harness, &client);
    harness
}

#[test]
fn the_quarantine_lasts_for_a_ttl_that_only_the_client_remembers() {
    dump_without_a_ttl(Mutants::NONE).assert_safe();
}

/// A lease rests on two of three nodes, one of which loads a dump with an earlier lease. Returns the valid
/// owner, and what `list` and `inspect` report before the node rejoins.
fn dump_with_an_earlier_lease(mutants: Mutants) -> (String, [Overview; 2]) {
    let mut harness = Harness::mutated(3, 2, mutants);
    let [client, operator] = [(); 2].map(|()| harness.client(|builder| builder.auto_join(false)));
    harness.warm_up(&client, TTL);
    let earlier = acquire(&mut harness, &client);
    harness.run_for(SECOND / 10);
    harness.world.save_dump(0);
    harness.call(&client, async move |caller| caller.release_owner(earlier).await);
    harness.world.refuse(client.host, 2, true);
    let valid = acquire(&mut harness, &client);
    load_dumps(&mut harness, &[0]);
    let overviews = harness.call(&operator, async |caller| {
        let listed = caller.locks.list().await.locks.remove(JOB).expect("listed");
        [listed, Overview::of(&caller.locks.inspect(JOB).await.expect("a valid name"), caller.locks.quorum())]
    });
    let owners = [0, 1, 2].map(|node| harness.world.key(node, JOB).map(|(owner, _)| owner));
    assert_eq!(owners, [Some(earlier.owner), Some(valid.owner), None]);
    harness.assert_safe();
    (valid.owner.to_string(), overviews)
}

#[test]
fn a_non_voting_node_does_not_make_a_valid_lease_a_leftover() {
    let (valid, overviews) = dump_with_an_earlier_lease(Mutants::NONE);
    for overview in overviews {
        assert!(overview.state == LockState::Unknown && !overview.leftovers.contains(&valid), "{overview:?}");
    }
}

#[test]
fn a_non_voting_node_does_not_make_a_search_by_owner_value_report_a_loss() {
    let mut harness = Harness::new(3, 2);
    let [client, successor] = [(); 2].map(|()| harness.client(|builder| builder.auto_join(false)));
    harness.warm_up(&client, TTL);
    harness.world.refuse(client.host, 2, true);
    let owner = acquire(&mut harness, &client).owner;
    harness.restart_empty(0);
    harness.world.refuse(successor.host, 1, true);
    let error = harness.call(&successor, async move |caller| {
        caller.locks.resume(JOB, TTL, None, |found| found == owner).await.err()
    });
    assert_matches!(error, Some(ExtendError::NoQuorum { .. }));

    let absent = |harness: &mut Harness, name| {
        let report =
            harness.call(&successor, async move |caller| caller.locks.release_owner(name, owner).await);
        report.expect("a valid name").count(|answer| *answer == NodeAnswer::NotMine)
    };
    assert_eq!(absent(&mut harness, JOB), 1);
    harness.world.refuse(client.host, 2, false);
    harness.run_for(SECOND);
    harness.finish(&Harness::join(&client, |_| {}));
    assert_eq!(absent(&mut harness, "another"), 2);
}

/// Every node gets a conflict value, and both of its owners release. Returns the values that the nodes then have.
fn release_both_owners_of_a_conflict(mutants: Mutants) -> [Option<Owner>; 3] {
    let mut harness = Harness::mutated(3, 1, mutants);
    let client = harness.client(|builder| builder);
    let ttl = SECOND * 3_600;
    let hold = |harness: &mut Harness| {
        let lease =
            harness.call(&client, async move |caller| caller.acquire(JOB, ttl, TTL).await).expect("granted");
        harness.run_for(SECOND / 10);
        lease
    };
    // The dump of node 0 has one lease, and those of the others have the next.
    let first = hold(&mut harness);
    harness.world.save_dump(0);
    (0..3).for_each(|node| _ = harness.world.command(node, &["DEL", JOB]));
    let second = hold(&mut harness);
    (1..3).for_each(|node| harness.world.save_dump(node));
    load_dumps(&mut harness, &[0, 1, 2]);
    Harness::join(&client, |_| {});
    harness.until("the nodes vote", |world| (0..3).all(|node| world.has_vote(node)));
    for lease in [first, second] {
        assert!((0..3).all(|node| harness.world.key(node, JOB).is_some_and(|key| key.0 == Owner::CONFLICT)));
        harness.call(&client, async move |caller| caller.release_owner(lease).await);
    }
    [0, 1, 2].map(|node| harness.world.key(node, JOB).map(|(owner, _)| owner))
}

#[test]
fn a_release_by_owner_value_reaches_a_conflict_on_every_node() {
    assert_eq!(release_both_owners_of_a_conflict(Mutants::NONE), [None; 3]);
}

#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn a_conflict_that_outlives_its_owners_finds_the_mutants_of_its_list() {
    let mutants = Mutants::named("conflict-without-owners").expect("a mutant");
    assert_eq!(release_both_owners_of_a_conflict(mutants), [Some(Owner::CONFLICT); 3]);
}

/// The lease rests on nodes 0 and 1, and node 2 keeps the key of an attempt that failed.
#[test]
fn the_release_of_a_lease_that_a_conflict_value_protects_reports_no_loss() {
    let mut harness = Harness::new(3, 2);
    let [holder, rival] = [(); 2].map(|()| harness.client(|builder| builder.ttl(TTL * 100)));
    harness.warm_up(&holder, TTL);
    harness.warm_up(&rival, TTL);
    (0..2).for_each(|node| harness.world.refuse(rival.host, node, true));
    rival.start(async |caller| _ = caller.locks.try_acquire(JOB).await);
    harness.until("node 2 has the rival's key", |world| world.key(2, JOB).is_some());
    harness.world.crash(rival.host);
    let guard = harness.call(&holder, async |caller| caller.locks.try_acquire(JOB).await).expect("a quorum");
    harness.restart_empty(0);
    harness.finish(&Harness::join(&holder, |_| {}));
    assert_matches!(harness.world.key(0, JOB), Some((Owner::CONFLICT, _)));
    let outcome = harness.call(&holder, async move |_| guard.release().await.outcome);
    assert_eq!(outcome, ReleaseOutcome::Released);
    assert_matches!(harness.world.key(0, JOB), Some((Owner::CONFLICT, _)), "the rival's key stays");
    harness.assert_safe();
}

#[test]
fn a_non_voting_node_does_not_make_a_release_report_that_the_lock_was_not_held() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder.auto_join(false).ttl(TTL * 10));
    harness.warm_up(&client, TTL);
    let (guard, portable) = harness.call(&client, async |caller| {
        let portable = caller.locks.lock("portable").acquire_portable().await;
        (caller.locks.try_acquire(JOB).await.expect("free"), portable.expect("free"))
    });
    harness.run_for(SECOND / 10);
    harness.world.command(2, &["DEL", JOB, "portable"]);
    harness.restart_empty(0);
    harness.run_for(SECOND);
    let outcomes = harness
        .call(&client, async move |_| [guard.release().await.outcome, portable.release().await.outcome]);
    assert_eq!(outcomes, [ReleaseOutcome::Unknown; 2]);
}

#[test]
fn a_portable_release_reaches_a_node_after_an_outage_of_half_a_minute() {
    let mut harness = Harness::new(3, 1);
    let client = harness.client(|builder| builder.ttl(SECOND * 3_600));
    let lease =
        harness.call(&client, async |caller| caller.locks.lock(JOB).acquire_portable().await).expect("free");
    harness.run_for(SECOND / 10);
    harness.world.refuse(client.host, 2, true);
    harness.call(&client, async move |_| lease.release().await);
    harness.run_for(SECOND * 30);
    assert!(harness.world.key(2, JOB).is_some());
    harness.world.refuse(client.host, 2, false);
    harness.until("the key is gone", |world| world.key(2, JOB).is_none());
}

#[test]
#[cfg_attr(not(feature = "mutants"), ignore = "this build has no mutants; run scripts/test long mutants")]
fn old_dumps_find_the_mutants_of_the_client() {
    let mutant = |name| Mutants::named(name).expect("a mutant");
    assert!(dump_without_a_ttl(mutant("ttl-forgotten")).had_two_holders());
    let (valid, [listed, _]) = dump_with_an_earlier_lease(mutant("non-voter-refutes"));
    assert!(listed.leftovers.contains(&valid), "{listed:?}");
}

/// The embedded node has no ACL, so this run writes what a denied `ZADD` leaves: a marker instead of an index
/// entry. The control omits the marker.
#[test]
fn a_lease_outside_the_index_is_protected_through_a_rolling_restart() {
    for is_marked in [true, false] {
        let mut harness = Harness::new(3, 2);
        let [holder, rival] = [(); 2].map(|()| harness.client(|builder| builder.max_rejoin_wait(SECOND / 2)));
        acquire(&mut harness, &holder);
        harness.run_for(SECOND / 10);
        for node in 0..3 {
            harness.world.command(node, &["DEL", INDEX]);
            if is_marked {
                let remaining_ttl = harness.world.key(node, JOB).expect("the key").1.as_millis().to_string();
                harness.world.command(node, &["SET", UNLISTED, "1", "PX", &remaining_ttl]);
            }
        }
        for node in 0..3 {
            harness.restart_empty(node);
            Harness::join(&rival, |_| {});
            harness.until("the node votes", |world| world.has_vote(node));
            assert_eq!(harness.world.key(node, JOB), None, "the lease cannot be copied");
        }
        acquire(&mut harness, &rival);
        assert_eq!(harness.had_two_holders(), !is_marked);
    }
}
