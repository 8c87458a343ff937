//! A step in words.

use redfence_proto::memory::update::{Event, Outcome, Step};

use super::state::{Action, BOTH, FIRST, Keys, NEITHER, SECOND, State, Write};

pub(super) fn step<const KEYS: usize>(before: &State, &action: &Action, after: &State) -> String {
    let names = |keys| key_names(KEYS, keys);
    let changed = [0, 1].map(|key| before.versions()[key] != after.versions()[key]);
    let effect = match changed {
        NEITHER => "changes nothing".to_owned(),
        _ => format!("changes {} to {}", names(changed), versions(KEYS, after.versions())),
    };
    let write = |write: Write| format!("write that expects {}", versions(KEYS, write.expected));
    let read_key = usize::from(before.first_read.is_some());
    let step = before.update.step();
    let request = match step {
        Step::Acquire => "the client's acquisition".to_owned(),
        Step::Compute => "the client's function".to_owned(),
        _ if before.is_committing() => format!("the client's {}", write(before.write)),
        _ => format!("the client's read of {}", names([FIRST, SECOND][read_key])),
    };
    let sentence = match (action, step) {
        (Action::Perform, Step::Acquire) => "the client acquires the lock".to_owned(),
        (Action::Perform, Step::Release) => "the client releases its locks".to_owned(),
        (Action::Perform, Step::Pause { .. }) => "the client waits".to_owned(),
        (Action::Perform, _) if before.is_committing() => format!("{request} {effect}"),
        (Action::Perform, Step::Read)
            if after.first_read.is_none() && after.update.step() != Step::Compute =>
        {
            format!("{request} is refused for its token")
        }
        (Action::Perform, _) => format!("{request} finds version {}", before.versions()[read_key]),
        (Action::Compute(NEITHER), _) => format!("{request} fails"),
        (Action::Compute(keys), _) => format!("{request} computes {}", names(keys)),
        (Action::Fault(Event::Unanswered), _) => format!("{request} gets no reply"),
        (Action::Fault(Event::Unavailable), _) => format!("{request} finds the store unavailable"),
        (Action::Fault(Event::Reserved), _) => format!("{request} is refused, because a key is reserved"),
        (Action::Fault(Event::LeaseEnded), _) => format!("{request} is interrupted by the end of the lease"),
        (Action::Fault(Event::Kept), _) => format!("{request} leaves the value as it is"),
        (Action::Fault(_), _) => format!("{request} fails"),
        (Action::Arrive(late), _) => format!("the unanswered {} arrives, and {effect}", write(late)),
        (Action::OtherWrite(_), _) => format!("another client {effect}"),
        (Action::ShowToken(key), _) => format!("a later holder reads {}", names([FIRST, SECOND][key])),
        (Action::FallBack, _) => "the client obtains the locks of its keys".to_owned(),
        (Action::ReachLimit, _) => {
            "the function outlasts the limit, and the client releases the locks".to_owned()
        }
        (Action::Expire, _) => {
            "so much time passes that the store forgets the applied write's operation ID".to_owned()
        }
    };
    if before.outcome().is_some() {
        return sentence;
    }
    match after.outcome() {
        None => sentence,
        Some(Outcome::Applied(_)) => sentence + "; the update reports its function's result",
        Some(Outcome::Unknown) => sentence + "; the update reports an unknown outcome",
        Some(_) => sentence + "; the update reports that nothing was written",
    }
}

fn key_names(key_count: usize, keys: Keys) -> &'static str {
    match keys {
        NEITHER => "neither key",
        FIRST if key_count == 1 => "the key",
        FIRST => "key A",
        SECOND => "key B",
        BOTH => "both keys",
    }
}

fn versions(key_count: usize, [first, second]: [u64; 2]) -> String {
    if key_count == 1 { format!("version {first}") } else { format!("versions {first} and {second}") }
}
