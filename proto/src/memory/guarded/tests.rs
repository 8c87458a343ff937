use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::memory::REMEMBERED;

fn token(number: u64) -> Option<FencingToken> {
    Some(FencingToken::from_wire(number))
}

fn at(value: u64, version: u64) -> Read<u64> {
    Read::Value { value, version }
}

const fn applied(version: u64) -> Written<u64> {
    Written::Applied { version }
}

const FENCED: Written<u64> = Written::Fenced { seen: FencingToken::from_wire(2) };

#[test]
fn a_read_records_its_token_so_an_older_holders_write_is_refused() {
    let mut counter = Guarded::starting_at(0);
    assert_eq!((counter.read(token(1)), counter.read(token(2))), (at(0, 0), at(0, 0)));
    assert_eq!(counter.write(1, token(1), None, Operation(1)), FENCED);
    assert_eq!(counter.write(1, token(2), None, Operation(1)), applied(1));
    assert_eq!(counter.read(token(1)), Read::Fenced { seen: FencingToken::from_wire(2) });
}

#[test]
fn a_repeated_write_is_applied_once_even_after_later_writes() {
    let mut counter = Guarded::starting_at(0);
    assert_eq!(counter.write(1, token(1), None, Operation(1)), applied(1));
    assert_eq!(counter.write(2, token(2), None, Operation(2)), applied(2));
    for again in [token(1), token(3), None] {
        assert_eq!(counter.write(9, again, Some(7), Operation(1)), applied(1));
    }
    assert_eq!((counter.value(), counter.seen()), (Some(&2), token(2)));
}

#[test]
fn a_write_from_a_version_that_has_passed_is_a_conflict() {
    let mut counter = Guarded::default();
    assert_eq!(counter.compare_and_set(1, 5, Operation(1)), Written::Missing { version: 0 });
    assert_eq!(counter.compare_and_set(0, 5, Operation(2)), applied(1));
    assert_eq!(counter.compare_and_set(0, 6, Operation(3)), Written::Conflict { value: 5, version: 1 });
    // A refused operation ID can be used again, with the current version.
    assert_eq!(counter.compare_and_set(1, 6, Operation(3)), applied(2));
}

#[test]
fn an_expected_version_prevents_a_second_write_after_the_operation_id_is_forgotten() {
    let mut counter = Guarded::starting_at(0);
    assert_eq!(counter.compare_and_set(0, 1, Operation(0)), applied(1));
    for number in 1..=REMEMBERED as u64 {
        assert!(number < REMEMBERED as u64 || counter.has_applied(Operation(0)));
        assert_eq!(counter.write(number, None, None, Operation(number.into())), applied(number + 1));
    }
    assert!(!counter.has_applied(Operation(0)) && counter.has_applied(Operation(1)));
    let late = counter.compare_and_set(0, 1, Operation(0));
    assert_matches!(late, Written::Conflict { .. });
}

#[test]
fn a_read_records_an_expiry_so_that_a_slower_write_conflicts() {
    let mut cache = Guarded::starting_at(0);
    cache.set_deadline(Some(10));
    assert_eq!(fetch(&mut cache, None, Reading::Plain, 9), at(0, 0));
    assert_eq!(fetch(&mut cache, None, Reading::Plain, 10), Read::Missing { version: 1 });
    assert_eq!(cache.compare_and_set(0, 1, Operation(1)), Written::Missing { version: 1 });
}

/// A naive specification, which derives each result from the history of accesses.
#[derive(Default)]
struct NaiveStore {
    writes: Vec<(Operation, Option<u64>)>,
    tokens: Vec<u64>,
    /// For each token that has read, the number of writes that it knows of.
    known: std::collections::BTreeMap<u64, usize>,
}

impl NaiveStore {
    fn check_token(&mut self, token: Option<u64>) -> Option<FencingToken> {
        let largest = self.tokens.iter().copied().max().unwrap_or(0);
        let token = token?;
        if token < largest {
            return Some(FencingToken::from_wire(largest));
        }
        self.tokens.push(token);
        None
    }

    fn read(&mut self, token: Option<u64>) -> Read<u64> {
        let version = self.writes.len() as u64;
        let refusal = self.check_token(token);
        self.known.extend(token.map(|token| (token, self.writes.len())).filter(|_| refusal.is_none()));
        match (refusal, self.writes.last()) {
            (Some(seen), _) => Read::Fenced { seen },
            (None, Some((_, Some(value)))) => at(*value, version),
            (None, _) => Read::Missing { version },
        }
    }

    fn write(
        &mut self,
        value: Option<u64>,
        token: Option<u64>,
        expected: Option<u64>,
        operation_id: Operation,
    ) -> Written<u64> {
        if let Some(before) = self.writes.iter().position(|(done, _)| *done == operation_id) {
            return applied(before as u64 + 1);
        }
        if let Some(seen) = self.check_token(token) {
            return Written::Fenced { seen };
        }
        if let (Some(token), None) = (token, expected)
            && self.known.get(&token).is_some_and(|known| *known != self.writes.len())
        {
            self.tokens.push(token + 1);
            return Written::Fenced { seen: FencingToken::from_wire(token + 1) };
        }
        let version = self.writes.len() as u64;
        match (expected, self.writes.last()) {
            (Some(expected), Some((_, Some(value)))) if expected != version => {
                Written::Conflict { value: *value, version }
            }
            (Some(expected), _) if expected != version => Written::Missing { version },
            _ => {
                self.writes.push((operation_id, value));
                if let Some(known) = token.and_then(|token| self.known.get_mut(&token)) {
                    *known = self.writes.len();
                }
                applied(version + 1)
            }
        }
    }
}

proptest! {
    #[test]
    fn every_access_agrees_with_the_naive_store(
        accesses in prop::collection::vec(
            (0..3, prop::option::of(1_u64..6), prop::option::of(0_u64..5), 0_u128..12),
            0..60,
        )
    ) {
        let (mut guarded, mut naive) = (Guarded::default(), NaiveStore::default());
        for (number, (kind, raw_token, expected, operation_id)) in accesses.into_iter().enumerate() {
            let (value, token, operation_id) = (number as u64, raw_token.map(FencingToken::from_wire), Operation(operation_id));
            match kind {
                0 => prop_assert_eq!(guarded.read(token), naive.read(raw_token)),
                1 => prop_assert_eq!(
                    guarded.write(value, token, expected, operation_id),
                    naive.write(Some(value), raw_token, expected, operation_id)
                ),
                _ => prop_assert_eq!(
                    guarded.remove(token, expected, operation_id),
                    naive.write(None, raw_token, expected, operation_id)
                ),
            }
        }
    }
}
