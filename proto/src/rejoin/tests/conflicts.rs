//! A conflict value ends with the last of its owners.

use super::*;
use crate::values::{Ending, Tombstone};

/// The last node has lost its data, and the others have one owner each.
fn with_two_owners() -> Cluster {
    let mut cluster = Cluster::holding(&[500, 0]);
    cluster.nodes[1].state.lock = Some((B, 700));
    cluster
}

fn release(cluster: &mut Cluster, owner: Owner) {
    let tombstone = Tombstone { ending: Ending::Released, ttl: ttl(700), unless: None };
    (0..3).for_each(|node| _ = cluster.perform(node, Operation::End { owner, tombstone }));
}

#[test]
fn r21_only_the_last_release_removes_a_conflict_that_has_spread() {
    let mut cluster = with_two_owners();
    cluster.run();
    for node in 0..2 {
        cluster.wipe(node);
        assert_admitted(cluster.run(), &[node]);
    }
    for owner in [Owner::from_bits(0xC), A, A] {
        release(&mut cluster, owner);
        assert_eq!([0, 1, 2].map(|node| cluster.lock(node)), [Some((Owner::CONFLICT, 700)); 3]);
    }
    release(&mut cluster, B);
    assert_eq!([0, 1, 2].map(|node| cluster.lock(node)), [None; 3]);
}

#[test]
fn r31_each_owner_of_a_conflict_finds_its_key_once() {
    let mut cluster = with_two_owners();
    cluster.run();
    let releases = [Owner::from_bits(0xC), A, A, B];
    let replies = releases.map(|owner| cluster.perform(2, Operation::Release { owner }));
    assert_eq!(replies, [Reply::NotMine, Reply::Released, Reply::NotMine, Reply::Released]);
}

#[test]
fn a_conflict_without_a_list_is_copied_without_one() {
    let mut cluster = with_two_owners();
    cluster.nodes[1].state.lock = Some((Owner::CONFLICT, 700));
    cluster.run();
    release(&mut cluster, A);
    assert_eq!(cluster.nodes[2].protection(B), 700);
}

#[test]
fn no_key_remains_whenever_the_two_releases_arrive() {
    for (first, second) in (0..40).flat_map(|first| (first..40).map(move |second| (first, second))) {
        let (mut cluster, mut due) = (with_two_owners(), vec![(second, B), (first, A)]);
        cluster.run_with(|cluster, _, _| {
            while let Some((_, owner)) = due.pop_if(|(at, _)| *at < cluster.log.len()) {
                release(cluster, owner);
            }
        });
        assert!(cluster.log.len() < 40);
        due.into_iter().for_each(|(_, owner)| release(&mut cluster, owner));
        assert_eq!(cluster.lock(2), None, "before commands {first} and {second}");
    }
}

#[test]
fn the_owners_of_a_conflict_value_are_never_split_between_writes() {
    for tombstones in 497..=500 {
        let mut cluster = Cluster { page: 1_000, ..with_two_owners() };
        let ended = (0..tombstones).map(|bits| (Owner::from_bits(100 + bits), (Ending::Released, 900)));
        cluster.nodes[0].tombstones.extend(ended);
        cluster.run();
        let protected = [A, B, Owner::from_bits(0xC)].map(|owner| cluster.nodes[2].protection(owner));
        assert_eq!(protected, [700, 700, 0], "{tombstones} tombstones");
    }
}
