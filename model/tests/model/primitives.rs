//! Several locks at once and the read-write lock, decided by stateright.

use redfence_model::{rwlock, several};
use redfence_proto::rwlock::Access;
use stateright::{Checker, Model};

#[test]
fn no_writer_is_valid_beside_another_lease() {
    let checker = rwlock::Host::Shipped.checker().spawn_bfs().join();
    checker.assert_properties();
    eprintln!("{} states", checker.unique_state_count());
}

#[test]
fn an_unchecked_gate_or_a_skipped_slot_puts_a_reader_beside_a_writer() {
    for host in [rwlock::Host::GateUnchecked, rwlock::Host::SlotSkipped] {
        let checker = host.checker().spawn_bfs().join();
        let path = checker.assert_any_discovery(rwlock::WRITER_ALONE);
        assert_eq!([Access::Read, Access::Write].map(|access| path.last_state().holders(access)), [1, 1]);
    }
}

#[test]
fn ordered_locks_are_granted_whole_and_never_deadlock() {
    let checker = several::Host::Shipped.checker().spawn_bfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), 8_232);
}

#[test]
fn the_callers_order_deadlocks_and_an_unchecked_set_is_granted_in_part() {
    let cases =
        [(several::Host::Unordered, several::NO_DEADLOCK), (several::Host::Unchecked, several::ALL_OR_NONE)];
    for (host, property) in cases {
        host.checker().spawn_bfs().join().assert_any_discovery(property);
    }
}
