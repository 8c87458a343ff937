//! Several locks at once and the read-write lock, decided by stateright.

use redfence_model::rwlock::shared_gate;
use redfence_model::{rwlock, several};
use redfence_proto::rwlock::Access;
use stateright::{Checker, HasDiscoveries, Model};

#[test]
fn no_writer_is_valid_beside_another_lease() {
    let checker = rwlock::Host::Shipped.checker().spawn_bfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), 677_294);
}

#[test]
#[ignore = "a larger search"]
fn no_writer_is_valid_beside_another_lease_after_any_number_of_breaks() {
    let checker = rwlock::AnyBreaks(rwlock::Host::Shipped).checker().spawn_bfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), 1_290_610);
}

#[test]
fn each_faulty_driver_admits_a_reader_beside_a_writer() {
    use rwlock::Host::{ExtensionUnchecked, GateUnchecked, SlotSkipped};
    for host in [GateUnchecked, SlotSkipped, ExtensionUnchecked] {
        let violated = HasDiscoveries::AnyOf([rwlock::WRITER_ALONE].into());
        let checker = host.checker().finish_when(violated).spawn_bfs().join();
        let path = checker.assert_any_discovery(rwlock::WRITER_ALONE);
        assert_eq!([Access::Read, Access::Write].map(|access| path.last_state().holders(access)), [1, 1]);
        let has_break = path.into_actions().iter().any(|action| matches!(action, rwlock::Action::Break(_)));
        assert!(has_break || host != ExtensionUnchecked);
    }
}

#[test]
fn ordered_locks_are_granted_whole_and_never_deadlock() {
    let checker = several::Host::Shipped.checker().spawn_bfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), 31_497);
}

#[test]
fn the_callers_order_deadlocks_and_an_unchecked_set_is_granted_in_part() {
    let cases = [
        (several::Host::Unordered, several::NO_DEADLOCK),
        (several::Host::KeepsAll, several::NO_DEADLOCK),
        (several::Host::Unchecked, several::ALL_OR_NONE),
    ];
    for (host, property) in cases {
        host.checker().spawn_bfs().join().assert_any_discovery(property);
    }
}

#[test]
fn readers_may_share_only_an_extension_that_began_after_their_slots() {
    shared_gate::Host::Shipped.checker().spawn_bfs().join().assert_properties();
    let wrong = shared_gate::Host::EarlierExtension.checker().spawn_bfs().join();
    assert!(
        wrong.assert_any_discovery(rwlock::WRITER_ALONE).into_actions().contains(&shared_gate::Action::Break)
    );
}
