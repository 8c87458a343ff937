//! What a run copies, and what it does when a node fails meanwhile.

use std::assert_matches;

use super::*;
use crate::rejoin::Kind;
use crate::values::Ending;

fn has_written_a_lease(cluster: &Cluster) -> bool {
    cluster.log.iter().any(|(_, command)| {
        matches!(command, Command::Write { entries, .. } if entries.iter().any(|entry| matches!(entry.kind, Kind::Lease(_))))
    })
}

#[test]
fn a_copy_lives_as_long_as_any_quorum_that_included_the_target() {
    for sources in 2..=4_u32 {
        for case in 0..3_u64.pow(sources) {
            let ttls: Vec<_> = (0..sources).map(|node| case / 3_u64.pow(node) % 3 * 100).collect();
            let mut cluster = Cluster::holding(&ttls);
            let others = cluster.settings.quorum.needed() - 1;
            let quorums = (0..1_u32 << sources).filter(|nodes| nodes.count_ones() as usize == others);
            let members = |nodes: u32| ttls.iter().enumerate().filter(move |(at, _)| nodes >> at & 1 == 1);
            let need =
                quorums.filter_map(|nodes| members(nodes).map(|(_, ttl_ms)| *ttl_ms).min()).max().unwrap();
            assert_admitted(cluster.run(), &[ttls.len()]);
            assert_eq!(cluster.lock(ttls.len()), (need > 0).then_some((A, need)), "{ttls:?}");
            assert!(cluster.all_in_one_epoch());
        }
    }
}

#[test]
fn a_silent_node_may_have_the_key() {
    let mut cluster = Cluster::holding(&[500, 0, 0, 0]);
    cluster.down = set(&[3]);
    assert_admitted(cluster.run(), &[4]);
    assert_eq!(cluster.lock(4), Some((A, 500)));
}

#[test]
fn the_old_key_of_a_rejoining_node_is_kept_only_if_its_lease_may_be_held() {
    for (ttls, old, expected) in [
        ([0, 0], (A, 900), None),
        ([500, 0], (B, 900), Some((A, 500))),
        ([500, 0], (A, 100), Some((A, 500))),
        ([500, 0], (A, 900), Some((A, 900))),
    ] {
        let mut cluster = Cluster::holding(&ttls);
        cluster.nodes[2].state.lock = Some(old);
        assert_admitted(cluster.run(), &[2]);
        assert_eq!(cluster.lock(2), expected, "{ttls:?} {old:?}");
    }
}

#[test]
fn every_source_is_raised_before_it_is_read() {
    let mut cluster = Cluster::holding(&[0, 0]);
    let outcome = cluster.run_with(|cluster, node, command| match command {
        Command::Join { request: Request::Raise { .. }, .. } if node == 1 => drop(cluster.grant(1, A, 500)),
        Command::Read { epoch, .. } if node < 2 => assert_eq!(cluster.epoch(node), Some(*epoch)),
        _ => {}
    });
    assert_admitted(outcome, &[2]);
    assert_eq!(cluster.lock(2), Some((A, 500)), "the last grant of the old epoch");
}

#[test]
fn the_second_read_prunes_before_the_write_and_the_third_after_it() {
    for read in [2, 3] {
        let mut cluster = Cluster::holding(&[500, 500]);
        let outcome = cluster.run_with(|cluster, node, _| {
            if node < 2 && cluster.reads(node) == read {
                cluster.nodes[node].state.expire();
            }
        });
        assert_admitted(outcome, &[2]);
        assert_eq!((cluster.lock(2), has_written_a_lease(&cluster)), (None, read == 3));
    }
}

#[test]
fn a_key_that_expires_at_one_source_is_still_copied_from_another() {
    let mut cluster = Cluster::holding(&[500, 300]);
    cluster.run_with(|cluster, _, _| {
        if cluster.reads(0) == 2 {
            cluster.nodes[0].state.expire();
        }
    });
    assert_eq!(cluster.lock(2), Some((A, 300)));
}

#[test]
fn what_is_granted_or_extended_in_the_new_epoch_needs_no_copy() {
    for (later, expected) in [((A, 900), Some((A, 500))), ((B, 900), None)] {
        let mut cluster = Cluster::holding(&[500, 500]);
        cluster.run_with(|cluster, node, _| {
            if node < 2 && cluster.reads(node) == 2 {
                cluster.nodes[node].state.lock = Some(later);
            }
        });
        assert_eq!(cluster.lock(2), expected);
    }
}

#[test]
fn two_possible_owners_become_a_conflict_that_later_runs_pass_on() {
    let mut cluster = Cluster::holding(&[500, 0]);
    cluster.nodes[1].state.lock = Some((B, 700));
    assert_admitted(cluster.run(), &[2]);
    assert_eq!(cluster.lock(2), Some((Owner::CONFLICT, 700)));
    for owner in [A, B] {
        assert_eq!(cluster.perform(2, Operation::Renew { owner, ttl: ttl(9) }), Reply::Taken { counter: 0 });
    }
    cluster.wipe(1);
    assert_admitted(cluster.run(), &[1]);
    assert_eq!(cluster.lock(1), Some((Owner::CONFLICT, 700)));
}

#[test]
fn a_conflict_counts_as_the_key_of_every_owner() {
    let mut cluster = Cluster::holding(&[500, 0, 0, 0]);
    cluster.nodes[1].state.lock = Some((Owner::CONFLICT, 700));
    cluster.run();
    assert_eq!(cluster.lock(4), Some((A, 500)));
}

#[test]
fn a_conflict_is_corrected_when_one_of_its_owners_leaves() {
    let mut cluster = Cluster::holding(&[500, 0]);
    cluster.nodes[1].state.lock = Some((B, 700));
    cluster.run_with(|cluster, _, _| {
        if cluster.reads(1) == 3 {
            cluster.nodes[1].state.expire();
        }
    });
    assert_eq!(cluster.lock(2), Some((A, 500)));
}

#[test]
fn a_tombstone_at_any_node_drops_the_key_and_reaches_the_target() {
    for node in 1..3 {
        let mut cluster = Cluster::holding(&[500, 0]);
        cluster.nodes[node].tombstones.insert(A, (Ending::Broken, 900));
        assert_admitted(cluster.run(), &[2]);
        assert_eq!(cluster.lock(2), None);
        assert_eq!(cluster.nodes[2].tombstones[&A], (Ending::Broken, 900));
        assert_eq!(cluster.grant(2, A, 9), Reply::Tombstone);
        assert_matches!(cluster.grant(2, B, 9), Reply::Vote(_));
    }
}

#[test]
fn the_tombstone_of_a_conflict_drops_no_other_conflict() {
    let mut cluster = Cluster::holding(&[0, 0]);
    cluster.nodes[0].state.lock = Some((Owner::CONFLICT, 500));
    cluster.nodes[1].tombstones.insert(Owner::CONFLICT, (Ending::Broken, 900));
    cluster.run();
    assert_eq!(cluster.lock(2), Some((Owner::CONFLICT, 500)));
}

#[test]
fn every_page_is_read_and_every_batch_written() {
    for (page, tombstones) in [(1, 3), (2, 3), (4, 3), (5, 3), (100, 1_100)] {
        let mut cluster = Cluster::holding(&[500, 0]);
        let tombstone = |owner: u128| (Owner::from_bits(0x100 + owner), (Ending::Released, 900));
        cluster.nodes[0].tombstones = (0..tombstones).map(tombstone).collect();
        cluster.page = page;
        assert_admitted(cluster.run(), &[2]);
        assert_eq!(cluster.lock(2), Some((A, 500)), "pages of {page}");
        assert_eq!(cluster.nodes[2].tombstones, cluster.nodes[0].tombstones, "pages of {page}");
    }
}

#[test]
fn a_source_counts_only_once_its_whole_index_is_read() {
    for (ttls, is_admitted) in [(&[0, 500][..], false), (&[0, 500, 500, 0], true)] {
        let (mut cluster, target) = (Cluster::holding(ttls), ttls.len());
        cluster.nodes[1].tombstones.insert(B, (Ending::Released, 900));
        cluster.page = 1;
        let outcome = cluster.run_with(|cluster, node, command| {
            if node == 1 && matches!(command, Command::Read { after: Some(_), .. }) {
                cluster.down = set(&[1]);
            }
        });
        assert_eq!(cluster.epoch(target).is_some(), is_admitted, "{outcome}");
        assert_eq!(cluster.lock(target), is_admitted.then_some((A, 500)));
    }
}

#[test]
fn a_source_that_restarts_or_leaves_the_epoch_does_not_count() {
    let faults: [fn(&mut Server); 3] = [
        |node| node.state.restarted = true,
        |node| node.state.record.epoch = Some(99),
        // The node has lost its data, and a claim of this run has arrived late.
        |node| node.state.record.joining = node.state.record.epoch.take(),
    ];
    for fault in faults {
        let mut cluster = Cluster::holding(&[0, 0]);
        let outcome = cluster.run_with(|cluster, node, _| {
            if node == 1 && cluster.reads(1) == 1 {
                fault(&mut cluster.nodes[1]);
            }
        });
        assert_eq!((outcome, cluster.epoch(2)), (JoinOutcome::Stopped { at: set(&[2]) }, None));
    }
}

#[test]
fn a_source_that_fails_later_keeps_what_it_showed() {
    for read in [2, 3] {
        let mut cluster = Cluster::holding(&[500, 0]);
        let outcome = cluster.run_with(|cluster, _, _| {
            if cluster.reads(0) == read {
                cluster.down = set(&[0]);
            }
        });
        assert_admitted(outcome, &[2]);
        assert_eq!(cluster.lock(2), Some((A, 500)));
    }
}

#[test]
fn a_target_that_fails_at_any_step_is_not_admitted_and_stops_no_other() {
    let mut start = Cluster::holding(&[500, 500, 500, 0]);
    start.wipe(3);
    let mut whole = start.clone();
    assert_admitted(whole.run(), &[3, 4]);
    // The commands to node 4, from the one after its claim to its admission.
    let steps = whole.log.iter().enumerate().filter(|(_, (node, _))| *node == 4).skip(2);
    for (at, (_, command)) in steps {
        for is_wiped in [false, true] {
            let mut cluster = start.clone();
            let outcome = cluster.run_with(|cluster, _, _| {
                let is_due = cluster.log.len() == at + 1;
                cluster.down = set(if is_due && !is_wiped { &[4] } else { &[] });
                if is_due && is_wiped {
                    cluster.wipe(4);
                }
            });
            assert_admitted(outcome, &[3]);
            assert_eq!((cluster.lock(3), cluster.epoch(4)), (Some((A, 500)), None), "{command:?}");
            cluster.down = NodeSet::EMPTY;
            assert_admitted(cluster.run(), &[4]);
            assert_eq!(cluster.lock(4), Some((A, 500)));
        }
    }
}

#[test]
fn a_bootstrap_gives_every_node_the_longest_key_of_any() {
    let mut cluster = Cluster::holding(&[300, 0, 500, 0]);
    cluster.nodes[1].tombstones.insert(B, (Ending::Released, 900));
    cluster.nodes[3].state.lock = Some((B, 800));
    cluster.restart_all();
    assert_matches!(cluster.run(), JoinOutcome::Started { .. });
    for node in &cluster.nodes {
        assert_eq!((node.state.lock, node.tombstones[&B]), (Some((A, 500)), (Ending::Released, 900)));
    }
}

#[test]
fn a_bootstrap_admits_nobody_unless_it_has_read_every_node() {
    let mut cluster = Cluster::holding(&[500, 0]);
    cluster.restart_all();
    let outcome = cluster.run_with(|cluster, _, _| {
        if cluster.reads(0) == 1 {
            cluster.down = set(&[0]);
        }
    });
    assert_matches!(outcome, JoinOutcome::Stopped { .. });
    assert!((0..3).all(|node| cluster.epoch(node).is_none()));
}

#[test]
fn a_single_node_keeps_its_entries_unread() {
    let mut cluster = Cluster::voting(1);
    cluster.grant(0, A, 500);
    cluster.restart_all();
    assert_matches!(cluster.run(), JoinOutcome::Started { .. });
    assert_eq!((cluster.lock(0), cluster.reads(0), cluster.nodes[0].quarantine), (Some((A, 500)), 0, 500));
}
