use super::*;

const fn lock_token(lock: &str, token: u64) -> LockToken<'_> {
    LockToken { lock, token: FencingToken::from_wire(token) }
}

const NONE: Conditions<'_> = Conditions { fence: None, expected: None, check_only: false, yields: false };

/// Decides a commit of one key at version 0.
fn refusal(fencing: &mut Fencing, conditions: Conditions<'_>, now: i64) -> Option<Refusal> {
    admit(&mut [Participant { fencing, version: 0, conditions }], now).err().map(|(_, refusal)| refusal)
}

#[test]
fn a_reservation_lasts_until_its_deadline_or_a_fenced_write() {
    let (mut key, yielding) = (Fencing::default(), Conditions { yields: true, ..NONE });
    assert_eq!(key.read_at(0, lock_token("a", 1), Reading::Reserving(10), 100), Ok(()));
    assert_eq!(refusal(&mut key, yielding, 109), Some(Refusal::Reserved));
    assert_eq!((refusal(&mut key, NONE, 109), refusal(&mut key, yielding, 110)), (None, None));

    assert_eq!(key.read_at(0, lock_token("a", 1), Reading::Renewing(10), 105), Ok(()));
    assert!(key.read_at(0, lock_token("a", 0), Reading::Renewing(0), 105).is_err());
    assert_eq!(key.reserved_until(), Some(115));

    key.note_write_at(0, lock_token("b", 1));
    assert_eq!(key.read_at(0, lock_token("a", 1), Reading::Renewing(10), 105), Ok(()));
    assert_eq!(refusal(&mut key, yielding, 106), None);
}

#[test]
fn a_commit_checks_tokens_then_versions_then_reservations() {
    let mut all = vec![
        (Conditions { yields: true, ..NONE }, Refusal::Reserved),
        (Conditions { expected: Some(1), ..NONE }, Refusal::Conflict),
        (Conditions { fence: Some(lock_token("a", 1)), ..NONE }, Refusal::Fenced(lock_token("a", 2).token)),
    ];
    let mut key = Fencing::default();
    assert_eq!(key.read_at(0, lock_token("a", 2), Reading::Reserving(10), 0), Ok(()));
    while let Some(&(_, last)) = all.last() {
        let mut keys = vec![key.clone(); all.len()];
        let keys = keys.iter_mut().zip(&all);
        let mut keys: Vec<_> =
            keys.map(|(fencing, &(conditions, _))| Participant { fencing, version: 0, conditions }).collect();
        assert_eq!(admit(&mut keys, 0), Err((all.len() - 1, last)));
        all.pop();
    }
}

#[test]
fn the_largest_token_stays_stale_after_a_refusal() {
    let (mut key, last) = (Fencing::default(), lock_token("a", u64::MAX));
    assert_eq!(key.read_at(0, last, Reading::Plain, 0), Ok(()));
    key.note_write_at(0, lock_token("b", 1));
    for _ in 0..2 {
        let write = Conditions { fence: Some(last), ..NONE };
        assert_eq!(refusal(&mut key, write, 0), Some(Refusal::Fenced(last.token)));
    }
}

/// Decides a write with only a token, at this version of the key.
fn write(fencing: &mut Fencing, fence: LockToken<'_>, version: u64) -> Option<Refusal> {
    let conditions = Conditions { fence: Some(fence), ..NONE };
    let refusal = admit(&mut [Participant { fencing, version, conditions }], 0).err();
    if refusal.is_none() {
        fencing.note_write_at(version + 1, fence);
    }
    refusal.map(|(_, refusal)| refusal)
}

#[test]
fn a_reader_is_refused_for_good_after_another_writers_change() {
    for lock in ["a", ""] {
        let mut key = Fencing::default();
        let holder = lock_token(lock, 1);
        let next = lock_token(lock, 2);
        assert_eq!(key.read_at(3, holder, Reading::Reserving(10), 0), Ok(()));
        assert_eq!([write(&mut key, holder, 3), write(&mut key, holder, 4)], [None, None]);
        assert_eq!(key.read_at(6, holder, Reading::Renewing(10), 0), Ok(()));
        assert_eq!(write(&mut key, holder, 6), Some(Refusal::Fenced(next.token)));
        assert_eq!(key.reserved_until(), None);
        assert_eq!(key.read_at(6, holder, Reading::Plain, 0), Err(next.token));
        assert_eq!(write(&mut key, next, 6), None, "the next token has read nothing");
    }
}

#[test]
fn a_holder_that_never_read_overwrites() {
    let mut key = Fencing::default();
    let leader = lock_token("a", 1);
    assert_eq!([write(&mut key, leader, 0), write(&mut key, leader, 7)], [None, None]);
}

#[test]
fn an_expiry_outdates_no_read_and_revives_none() {
    let mut key = Fencing::default();
    let outdated = lock_token("a", 1);
    let current = lock_token("b", 1);
    assert_eq!(key.read_at(1, outdated, Reading::Plain, 0), Ok(()));
    assert_eq!(key.read_at(2, current, Reading::Plain, 0), Ok(()));
    key.note_expiry(2);
    assert!(write(&mut key, outdated, 3).is_some());
    assert_eq!(write(&mut key, current, 3), None);
}

/// Every state of three locks, one of them unnamed, with two tokens and two versions.
fn all_small_states() -> Vec<Fencing> {
    let mut states = vec![Fencing::default()];
    for lock in ["", "a", "b"] {
        for state in states.clone() {
            for choice in 0..12_u64 {
                let token = FencingToken::from_wire(1 + choice % 2);
                let stale = choice / 2 % 2 == 1 && !lock.is_empty();
                let mut with_mark = state.clone();
                with_mark.marks.push(HighWaterMark { lock: lock.to_owned(), token, stale });
                with_mark.read_versions.extend((choice >= 4).then(|| (lock.to_owned(), choice / 4)));
                states.push(with_mark);
            }
        }
    }
    states
}

/// Runs a step on all marks, and on the needed ones alone, as a store does.
fn assert_needs_only<R: PartialEq + std::fmt::Debug>(
    all: &Fencing,
    needed: Needed<'_>,
    step: impl Fn(&mut Fencing) -> R,
) {
    let part = |is_needed: bool| {
        let mut part = all.clone();
        part.marks.retain(|mark| needed.includes(mark, all.read_version(&mark.lock)) == is_needed);
        part.read_versions.retain(|lock, _| part.marks.iter().any(|mark| mark.lock == *lock));
        part
    };
    let mut expected = all.clone();
    let mut loaded = part(true);
    assert_eq!(step(&mut loaded), step(&mut expected), "{needed:?} in {all:?}");
    let mut rest = part(false);
    loaded.marks.append(&mut rest.marks);
    loaded.marks.sort_by(|a, b| a.lock.cmp(&b.lock));
    loaded.read_versions.append(&mut rest.read_versions);
    assert_eq!(loaded, expected, "{needed:?} in {all:?}");
}

#[test]
fn each_step_has_the_same_effect_on_the_marks_that_it_needs_as_on_all() {
    for state in all_small_states() {
        assert_needs_only(&state, Needed::ToNoteExpiry(1), |fencing| fencing.note_expiry(1));
        for (lock, token) in [("", 1), ("", 2), ("a", 1), ("a", 2)] {
            let fence = LockToken { lock, token: FencingToken::from_wire(token) };
            assert_needs_only(&state, Needed::ToNoteWrite(lock), |fencing| fencing.note_write_at(3, fence));
            for reading in [Reading::Plain, Reading::Reserving(5), Reading::Renewing(5)] {
                assert_needs_only(&state, Needed::ToAdmit(lock), |fencing| {
                    fencing.read_at(2, fence, reading, 0)
                });
            }
            for expected in [None, Some(2)] {
                let conditions =
                    Conditions { fence: Some(fence), expected, check_only: false, yields: false };
                assert_needs_only(&state, Needed::ToAdmit(lock), |fencing| {
                    admit(&mut [Participant { fencing, version: 2, conditions }], 0)
                });
            }
        }
    }
}
