//! Any request to one node, in any state.

use proptest::prelude::*;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, apply, join};
use redfence_proto::redlock::{Operation, Reply, invariants};
use redfence_proto::rejoin::node::Node;
use redfence_proto::values::{Ending, Record, TOMBSTONE_MARGIN, Terms, Tombstone};
use redfence_proto::{Owner, Request, Ttl};

const FOREIGN: Owner = Owner::from_bits(0xF);

fn owners() -> impl Strategy<Value = Owner> {
    (1u128..4).prop_map(Owner::from_bits)
}

fn ttls() -> impl Strategy<Value = Ttl> {
    (1u64..9).prop_filter_map("a TTL", Ttl::from_millis)
}

fn terms() -> impl Strategy<Value = Terms> {
    (0u64..9, prop::bool::weighted(0.2)).prop_map(|(longest, trusts_restarts)| Terms {
        cluster: 1,
        nodes: 3,
        longest,
        trusts_restarts,
    })
}

prop_compose! {
    fn nodes()(
        epoch in prop::option::weighted(0.8, 1u64..4),
        joining in prop::option::weighted(0.2, 1u64..4),
        counter in 0u64..6,
        above in 0u64..4,
        terms in terms(),
        lock in prop::option::of((prop_oneof![9 => owners(), 1 => Just(FOREIGN)], 1u64..9)),
        restarted in prop::bool::weighted(0.2),
        new in prop::bool::weighted(0.1),
    ) -> NodeState {
        if new {
            return NodeState { lock, ..NodeState::default() };
        }
        // Other slots may be ahead.
        let record = Record { epoch, joining, high: Some(counter + above), terms: Some(terms) };
        NodeState { record, counter, lock, restarted }
    }
}

/// The operations that do not write tombstones.
fn plain_operations() -> impl Strategy<Value = Operation> {
    let counter = 0u64..9;
    prop_oneof![
        6 => (owners(), ttls(), counter.clone())
            .prop_map(|(owner, ttl, hint)| Operation::Acquire { owner, ttl, hint }),
        1 => (owners(), ttls()).prop_map(|(owner, ttl)| Operation::AcquireClassic { owner, ttl }),
        4 => (owners(), counter).prop_map(|(owner, counter)| Operation::Confirm { owner, counter }),
        4 => (owners(), ttls()).prop_map(|(owner, ttl)| Operation::Extend { owner, ttl }),
        4 => owners().prop_map(|owner| Operation::Release { owner }),
    ]
}

fn join_steps() -> impl Strategy<Value = Request> {
    let counter = 0u64..9;
    let epoch = 1u64..4;
    prop_oneof![
        2 => ttls().prop_map(|longest| Request::Handshake { longest }),
        1 => epoch.clone().prop_map(|epoch| Request::Claim { epoch }),
        1 => epoch.clone().prop_map(|epoch| Request::Begin { epoch }),
        1 => (epoch.clone(), epoch.clone()).prop_map(|(from, epoch)| Request::Raise { from, epoch }),
        1 => epoch.clone().prop_map(|from| Request::Forget { from }),
        1 => (epoch, counter, terms())
            .prop_map(|(epoch, floor, terms)| Request::Admit { epoch, floor, terms }),
    ]
}

fn operations() -> impl Strategy<Value = Operation> {
    let end = |(owner, ttl, unless)| Operation::End {
        owner,
        tombstone: Tombstone { ending: Ending::Released, ttl, unless },
    };
    prop_oneof![
        (owners(), ttls()).prop_map(|(owner, ttl)| Operation::Acquire { owner, ttl, hint: 0 }),
        (owners(), ttls()).prop_map(|(owner, ttl)| Operation::Restore { owner, ttl }),
        (owners(), ttls()).prop_map(|(owner, ttl)| Operation::Renew { owner, ttl }),
        owners().prop_map(|owner| Operation::Check { owner }),
        (owners(), ttls(), prop::option::of(1u64..4)).prop_map(end),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, ..ProptestConfig::default() })]

    #[test]
    fn a_node_honours_its_vote_its_tombstones_and_its_quarantine(
        state in nodes(), ended in prop::option::of(owners()), quarantine in 0u64..2, operation in operations(),
    ) {
        let tombstones = ended.map(|owner| (owner, (Ending::Broken, 5))).into_iter().collect();
        let before = Node { state, tombstones, quarantine, seating: None };
        let mut after = before.clone();
        let reply = apply(&mut after, operation, Mutants::NONE).expect("nothing is damaged");
        let by = operation.owner();
        let own = |node: &Node| node.state.lock.filter(|(owner, _)| *owner == by).map(|(_, left)| left);
        prop_assert!(own(&before).is_some() || state.lock.is_none() || after.state.lock == state.lock);
        let may_win = state.record.epoch.is_some() && ended != Some(by);
        let (wins, ttl) = match operation {
            Operation::Acquire { ttl, .. } => (may_win && state.lock.is_none() && quarantine == 0, ttl),
            Operation::Restore { ttl, .. } => (may_win && state.lock.is_none(), ttl),
            Operation::Renew { ttl, .. } => (may_win && own(&before).is_some(), ttl),
            Operation::Check { .. } => {
                let held = own(&before).filter(|_| may_win).map(|remaining_ttl| Reply::Held { remaining_ttl, epoch: state.record.epoch });
                prop_assert_eq!(Some(reply).filter(|reply| matches!(reply, Reply::Held { .. })), held);
                prop_assert_eq!(after, before);
                return Ok(());
            }
            Operation::End { tombstone: Tombstone { ttl, unless, .. }, .. } => {
                let ending = if ended == Some(by) { Ending::Broken } else { Ending::Released };
                let tombstone_ttl = own(&before).unwrap_or(0).max(ttl.as_millis()) + TOMBSTONE_MARGIN;
                let is_spared = unless.is_some() && unless == state.record.epoch;
                let expected = if is_spared { before.tombstones.get(&by).copied() } else { Some((ending, tombstone_ttl)) };
                prop_assert_eq!((own(&after), after.tombstones.get(&by).copied()), (None, expected));
                return Ok(());
            }
            _ => unreachable!("not drawn"),
        };
        let accepted_in = match reply {
            Reply::Vote(vote) => Some(Some(vote.epoch)),
            Reply::Held { epoch, .. } => Some(epoch),
            _ => None,
        };
        if let Some(epoch) = accepted_in {
            prop_assert!(wins && epoch == state.record.epoch);
            prop_assert_eq!(own(&after), own(&before).max(Some(ttl.as_millis())));
            prop_assert!(after.state.record.terms.is_some_and(|terms| terms.longest >= ttl.as_millis()));
        } else {
            prop_assert!(!wins && after == before, "{}", reply);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn every_operation_preserves_the_invariants_of_a_node(before in nodes(), operation in plain_operations()) {
        let mut node = Node::new(before);
        let reply = apply(&mut node, operation, Mutants::NONE).expect("nothing is damaged");
        let after = node.state;
        let owner = |node: &NodeState| node.lock.map(|(owner, _)| owner);
        prop_assert_eq!(invariants::operation_safety(operation, owner(&before), owner(&after)), Ok(()));
        if owner(&before).is_some_and(|of| of != operation.owner()) {
            prop_assert_eq!(after.lock, before.lock, "another's key, and its life, stay as they are");
        }
        let left = |node: &NodeState| node.lock.map_or(0, |(_, left)| left);
        let mut granted_ttl = 0;
        match (operation, reply) {
            (Operation::Acquire { ttl, hint, .. }, Reply::Vote(vote)) => {
                prop_assert_eq!((Some(vote.epoch), vote.counter), (before.record.epoch, after.counter));
                prop_assert!(vote.counter > before.counter && vote.counter >= hint, "{}", vote.counter);
                prop_assert_eq!((left(&before), left(&after)), (0, ttl.as_millis()));
                granted_ttl = ttl.as_millis();
            }
            (Operation::Confirm { owner: by, counter }, Reply::Vote(vote)) => {
                prop_assert_eq!((Some(vote.epoch), vote.counter), (before.record.epoch, after.counter));
                prop_assert!(vote.counter >= counter && owner(&before) == Some(by));
            }
            (Operation::Extend { owner: by, ttl }, Reply::Extended) => {
                prop_assert_eq!((owner(&before), left(&after)), (Some(by), left(&before).max(ttl.as_millis())));
            }
            (Operation::Release { owner: by }, Reply::Released) => {
                prop_assert_eq!((owner(&before), after.lock), (Some(by), None));
            }
            (Operation::AcquireClassic { .. }, Reply::Vote(_)) => {}
            _ => prop_assert!(!matches!(reply, Reply::Vote(_)), "only a grant or a confirm may say so"),
        }
        prop_assert_eq!(after.record.epoch, before.record.epoch);
        assert_counters_kept(&before, &after, granted_ttl);
    }

    #[test]
    fn every_step_of_a_join_preserves_the_invariants_of_a_node(before in nodes(), request in join_steps()) {
        let mut after = before;
        let record = join(&mut after, request, Mutants::NONE).expect("nothing is damaged");
        prop_assert_eq!((record, after.lock), (after.record, before.lock));
        // Only an admission resets the counters.
        let admitted = before.record.epoch.is_none() && after.record.epoch.is_some();
        let may_admit = matches!(request, Request::Admit { epoch, .. } if before.record.joining == Some(epoch));
        prop_assert!(may_admit || !admitted);
        if !admitted {
            let reported_ttl = if let Request::Handshake { longest } = request { longest.as_millis() } else { 0 };
            assert_counters_kept(&before, &after, reported_ttl);
        }
        // The handshake and every step of a join detect a new incarnation.
        if before.restarted && !before.record.terms.is_some_and(|terms| terms.trusts_restarts) {
            let claimed = matches!(request, Request::Claim { .. });
            prop_assert_eq!((after.record.epoch, after.record.joining.is_some()), (None, claimed));
        }
    }
}

/// Asserts that no counter has fallen, and that the node has recorded `ttl` if that is the longest so far.
fn assert_counters_kept(before: &NodeState, after: &NodeState, ttl: u64) {
    assert!(after.counter >= before.counter && after.record.high >= before.record.high);
    assert!(after.record.high.is_none_or(|high| high >= after.counter), "{after}");
    let longest = |node: &NodeState| node.record.terms.map(|terms| terms.longest);
    assert_eq!(longest(after), longest(before).map(|known| known.max(ttl)));
}
