//! Servers that are replaced, and servers that only seem to be.

use super::*;
use crate::node::NodeState;
use crate::rejoin::{Availability, Seat, Seating};

/// A server, and the digest of its address.
type AddressedServer = (Server, u64);

fn new_server() -> AddressedServer {
    (Server::default(), 200)
}

/// Exchanges the last server of the list for another.
fn swap(cluster: &mut Cluster, (node, address): &mut AddressedServer) {
    core::mem::swap(cluster.nodes.last_mut().unwrap(), node);
    core::mem::swap(cluster.settings.places.last_mut().unwrap(), address);
}

/// Replaces the last of three servers. Returns the cluster with the old node list, and the new server.
fn replaced(mut cluster: Cluster) -> (Cluster, AddressedServer) {
    let mut other = new_server();
    swap(&mut cluster, &mut other);
    assert_admitted(cluster.run(), &[2]);
    swap(&mut cluster, &mut other);
    (cluster, other)
}

fn without_roster(size: usize) -> Cluster {
    Cluster { nodes: vec![Server::new(NodeState::member(1, 5)); size], ..Cluster::empty(size) }
}

#[track_caller]
fn assert_all_seated(cluster: &mut Cluster) {
    cluster.settle();
    assert!(cluster.all_in_one_epoch() && cluster.survey().replaced().is_empty(), "{:#?}", cluster.nodes);
    let seats: NodeSet =
        cluster.nodes.iter().map(|node| NodeId::new(node.seating.as_ref().unwrap().seat)).collect();
    assert_eq!(seats, cluster.settings.quorum.all());
}

#[test]
fn a_replaced_server_loses_its_vote_and_is_not_admitted() {
    for start in [Cluster::voting(3), without_roster(3)] {
        for restarted in [false, true] {
            let (mut cluster, _) = replaced(start.clone());
            cluster.nodes[2].state.restarted = restarted;
            assert_eq!(cluster.survey().replaced(), set(&[2]));
            assert_eq!(cluster.run(), JoinOutcome::NotNeeded);
            assert!(cluster.only_probed(0) && cluster.only_probed(1) && cluster.epoch(2).is_none());
        }
    }
}

#[test]
fn a_replaced_server_completes_no_quorum() {
    let (mut cluster, _) = replaced(Cluster::voting(3));
    cluster.wipe(1);
    let blocked = JoinOutcome::Replaced { at: set(&[2]) };
    assert_eq!((cluster.survey().availability(), cluster.run()), (Availability::Blocked(blocked), blocked));
    assert!(cluster.only_probed(0) && cluster.only_probed(1));
}

#[test]
fn a_replacement_is_remembered_through_restarts_of_all_other_nodes() {
    let (mut cluster, mut new) = replaced(Cluster::voting(3));
    swap(&mut cluster, &mut new);
    for node in 0..3 {
        cluster.wipe(node);
        assert_admitted(cluster.run(), &[node]);
    }
    cluster.restart_all();
    assert_all_seated(&mut cluster);
    swap(&mut cluster, &mut new);
    assert_eq!(cluster.survey().replaced(), set(&[2]));
}

#[test]
fn a_replaced_server_that_is_emptied_replaces_its_successor() {
    let (mut cluster, mut new) = replaced(Cluster::voting(3));
    cluster.wipe(2);
    assert_admitted(cluster.run(), &[2]);
    swap(&mut cluster, &mut new);
    assert_eq!(cluster.survey().replaced(), set(&[2]));
}

#[test]
fn an_old_dump_at_the_same_address_rejoins() {
    for mut cluster in [Cluster::voting(3), without_roster(3)] {
        let dump = cluster.nodes[2].clone();
        cluster.wipe(2);
        assert_admitted(cluster.run(), &[2]);
        cluster.nodes[2] = dump;
        cluster.nodes[2].state.restarted = true;
        assert_admitted(cluster.run(), &[2]);
        assert_all_seated(&mut cluster);
    }
}

#[test]
fn other_spellings_and_orders_of_the_addresses_replace_nobody() {
    for is_wiped in [false, true] {
        let mut cluster = Cluster::voting(3);
        for round in 1..=6 {
            cluster.nodes.rotate_left(1);
            cluster.settings.places = (round * 1_000..).take(3).collect();
            if is_wiped {
                cluster.wipe(0);
            } else {
                cluster.nodes[0].state.restarted = true;
            }
            assert_admitted(cluster.run(), &[0]);
            assert_all_seated(&mut cluster);
        }
    }
}

#[test]
fn a_new_server_leaves_the_seat_of_a_silent_node_alone() {
    for silent in 0..4 {
        let mut cluster = Cluster::voting(5);
        swap(&mut cluster, &mut new_server());
        cluster.down = set(&[silent]);
        assert_admitted(cluster.run(), &[4]);
        cluster.down = NodeSet::EMPTY;
        // The returning node has kept its vote, so it only moves to a new epoch.
        assert_admitted(cluster.run(), &[]);
        assert_all_seated(&mut cluster);
    }
}

#[test]
fn other_spellings_in_the_same_order_leave_the_seat_of_a_silent_node_alone() {
    for (wiped, silent) in (0..5).flat_map(|one| (0..5).map(move |other| (one, other))) {
        if wiped == silent {
            continue;
        }
        let mut cluster = Cluster::empty(5);
        cluster.settings.places = vec![30, 10, 50, 20, 40];
        cluster.settle();
        cluster.settings.places = (1_000..).take(5).collect();
        cluster.wipe(wiped);
        cluster.down = set(&[silent]);
        assert_admitted(cluster.run(), &[wiped]);
        // The silent node returns, and is needed for a quorum.
        cluster.down =
            set(&(0..5).filter(|node| ![wiped, silent].contains(node)).take(2).collect::<Vec<_>>());
        assert_admitted(cluster.run(), &[]);
        assert_eq!(cluster.survey().availability(), Availability::Ready);
    }
}

#[test]
fn a_silent_node_whose_seat_was_taken_under_another_spelling_and_order_rejoins() {
    let mut cluster = Cluster::voting(5);
    cluster.nodes.swap(0, 4);
    cluster.settings.places = (1_000..).take(5).collect();
    cluster.wipe(4);
    cluster.down = set(&[0]);
    assert_admitted(cluster.run(), &[4]);
    cluster.down = NodeSet::EMPTY;
    assert_admitted(cluster.run(), &[0]);
    assert_all_seated(&mut cluster);
}

#[test]
fn a_cluster_without_a_roster_gets_one_at_its_first_raise() {
    let mut cluster = without_roster(5);
    assert_eq!(cluster.run(), JoinOutcome::NotNeeded);
    assert!((0..5).all(|node| cluster.only_probed(node)));
    cluster.wipe(1);
    cluster.down = set(&[3]);
    assert_admitted(cluster.run(), &[1]);
    cluster.down = NodeSet::EMPTY;
    assert_admitted(cluster.run(), &[]);
    assert_all_seated(&mut cluster);
}

#[test]
fn an_old_voter_at_an_unknown_address_gets_no_seat_without_a_copy() {
    let (mut cluster, mut other) = (without_roster(5), new_server());
    cluster.down = set(&[3]);
    swap(&mut cluster, &mut other);
    assert_admitted(cluster.run(), &[4]);
    // The old list spells the silent node's address differently, so that its seat seems free.
    swap(&mut cluster, &mut other);
    cluster.settings.places[3] += 1_000;
    assert_admitted(cluster.run(), &[4]);
    assert!(cluster.reads(4) > 0);
}

#[test]
fn without_addresses_no_membership_is_tracked() {
    let mut cluster = without_roster(3);
    cluster.settings.places.clear();
    cluster.wipe(2);
    assert_admitted(cluster.run(), &[2]);
    assert!(cluster.nodes.iter().all(|node| node.seating.is_none()));
}

/// Stops a run at each of its commands in turn.
fn interrupted(start: &Cluster) -> impl Iterator<Item = Cluster> {
    let mut whole = start.clone();
    whole.run();
    (0..=whole.log.len()).map(move |sent| {
        let mut cluster = start.clone();
        cluster.run_with(|cluster, _, _| {
            if cluster.log.len() > sent {
                cluster.down = cluster.settings.quorum.all();
            }
        });
        Cluster { down: NodeSet::EMPTY, ..cluster }
    })
}

#[test]
fn an_interrupted_rejoin_or_bootstrap_is_completed_by_the_next() {
    let mut restarted = Cluster::voting(3);
    restarted.restart_all();
    let mut older = without_roster(3);
    older.wipe(0);
    for start in [Cluster::empty(3), Cluster::holding(&[0, 0]), restarted, older] {
        interrupted(&start).for_each(|mut cluster| assert_all_seated(&mut cluster));
    }
}

#[test]
fn after_an_interrupted_replacement_the_two_servers_never_vote_together() {
    for mut start in [Cluster::voting(3), without_roster(3)] {
        let mut old = new_server();
        swap(&mut start, &mut old);
        for mut cluster in interrupted(&start) {
            let mut other = old.clone();
            // Clients with the old and the new list take turns. The new list comes last.
            for _ in 0..4 {
                swap(&mut cluster, &mut other);
                cluster.settle();
                assert!(cluster.epoch(2).is_none() || cluster.epoch(2) != other.0.state.record.epoch);
            }
            assert_all_seated(&mut cluster);
            swap(&mut cluster, &mut other);
            assert_eq!(cluster.survey().replaced(), set(&[2]));
        }
    }
}

#[test]
fn a_seating_is_read_as_it_is_written() {
    let roster = vec![Seat { generation: 3, place: 77 }, Seat { generation: 0, place: u64::MAX }];
    let seating = Seating { seat: 1, roster };
    assert_eq!(seating.to_string(), "1 3:77 0:18446744073709551615");
    assert_eq!(seating.to_string().parse(), Ok(seating));
    for text in ["", "0", "1 3:77", "0 3", "0 3:x", "0 3:77 ", "-1 3:77"] {
        assert!(text.parse::<Seating>().is_err(), "{text:?}");
    }
}

/// Moves a node to a copy of its server at `address`, and returns the original.
fn copy(cluster: &mut Cluster, node: usize, address: u64) -> AddressedServer {
    let original = (cluster.nodes[node].clone(), cluster.settings.places[node]);
    (cluster.nodes[node].state.restarted, cluster.settings.places[node]) = (true, address);
    assert_admitted(cluster.run(), &[node]);
    original
}

#[test]
fn r22_the_original_of_a_copy_stays_replaced_after_a_restart() {
    let mut cluster = Cluster::voting(3);
    let mut original = copy(&mut cluster, 2, 200);
    swap(&mut cluster, &mut original);
    for restarted in [false, true] {
        cluster.nodes[2].state.restarted = restarted;
        assert_eq!(cluster.run(), JoinOutcome::NotNeeded);
        assert_eq!((cluster.survey().replaced(), cluster.epoch(2)), (set(&[2]), None));
    }
}

#[test]
fn an_original_at_the_same_address_takes_its_seat_back_only_after_a_minute() {
    let mut cluster = Cluster { time: 1 << 50, ..Cluster::voting(3) };
    let mut original = copy(&mut cluster, 2, 102);
    swap(&mut cluster, &mut original);
    cluster.time += 59_000_000;
    assert_eq!(cluster.run(), JoinOutcome::NotNeeded);
    assert_eq!((cluster.survey().replaced(), cluster.epoch(2)), (set(&[2]), None));
    cluster.time += 1_000_000;
    assert_admitted(cluster.run(), &[2]);
}

#[test]
fn the_originals_of_a_majority_are_bootstrapped_only_by_an_operator() {
    for (first_address, restarted) in [(100, false), (200, true)] {
        let mut cluster = Cluster::voting(3);
        let originals = [(0, first_address), (1, first_address + 1)]
            .map(|(node, address)| copy(&mut cluster, node, address));
        for (node, original) in originals.into_iter().enumerate() {
            (cluster.nodes[node], cluster.settings.places[node]) = original;
            cluster.nodes[node].state.restarted = restarted;
        }
        cluster.settings.plan.start = Start::UnlessLost;
        assert_eq!([cluster.run(), cluster.run()], [JoinOutcome::Replaced { at: set(&[0, 1]) }; 2]);
        assert!(cluster.only_probed(2));
        cluster.settings.plan.start = Start::Always;
        assert_all_seated(&mut cluster);
    }
}

#[test]
fn originals_that_lost_their_votes_without_a_restart_form_no_second_cluster() {
    let mut cluster = Cluster::voting(3);
    let originals = [0, 1, 2].map(|node| copy(&mut cluster, node, 100 + node as u64).0);
    cluster.nodes = originals.into();
    (0..3).for_each(|node| cluster.lose_vote(node));
    cluster.settings.plan.start = Start::UnlessLost;
    assert_eq!([cluster.run(), cluster.run()], [JoinOutcome::Replaced { at: set(&[0, 1]) }; 2]);
    assert!((0..3).all(|node| cluster.epoch(node).is_none()));
}

#[test]
fn an_interrupted_run_needs_no_operator_after_votes_were_lost_without_a_restart() {
    for count in 1..=3 {
        let mut start = Cluster { time: 1 << 50, ..Cluster::voting(3) };
        start.settings.plan.start = Start::UnlessLost;
        (0..count).for_each(|node| start.lose_vote(node));
        interrupted(&start).for_each(|mut cluster| assert_all_seated(&mut cluster));
    }
}

#[test]
fn a_dump_of_an_older_generation_rejoins_under_another_spelling() {
    for mut cluster in [Cluster::voting(3), without_roster(3)] {
        let mut dump = copy(&mut cluster, 2, 200);
        dump.0.state.restarted = true;
        swap(&mut cluster, &mut dump);
        assert_admitted(cluster.run(), &[2]);
        assert_all_seated(&mut cluster);
    }
}

#[test]
fn an_interrupted_run_needs_no_operator_under_other_spellings() {
    let (mut one, mut all) = (Cluster::voting(3), Cluster::voting(3));
    one.nodes[0].state.restarted = true;
    all.restart_all();
    for mut start in [one, all] {
        start.settings.plan.start = Start::UnlessLost;
        let places = core::mem::replace(&mut start.settings.places, vec![7, 8, 9]);
        for mut cluster in interrupted(&start) {
            cluster.settings.places.clone_from(&places);
            assert_all_seated(&mut cluster);
        }
    }
}
