//! A question as a sentence.

use redfence_proto::redlock::Mode;

use super::base::{CUSTOM, CUSTOM_SETTINGS, base_name};
use super::setting::Setting;
use crate::world::scenario::Scenario;
use crate::world::{Fault, Guard, Settings, Time, UNLIMITED, Workload};

/// The question in words, such as "Is the fenced lock safe with 3 nodes, 2 clients and a pause?".
pub fn in_words(question: &Scenario) -> String {
    let settings = &question.settings;
    let lock = match settings.mode {
        Mode::Fenced => "the fenced lock",
        Mode::Classic => "classic Redlock",
    };
    let lock = if question.is_shipped() {
        lock.to_owned()
    } else {
        format!("a deliberately wrong variant of {lock}")
    };
    let bounds = bounds_in_words(settings);
    match base_name(question.name) {
        CUSTOM => format!("Is {lock} safe with {bounds}?"),
        base => format!("Is {lock} safe with {bounds}, and otherwise as in {base}?"),
    }
}

/// The size, such as "3 nodes, 2 clients".
pub fn size_in_words(settings: &Settings) -> String {
    format!("{}, {}", count(settings.nodes, "node"), count(settings.clients, "client"))
}

/// The size, the faults and the changed settings, such as "3 nodes, 2 clients and a pause".
pub fn bounds_in_words(settings: &Settings) -> String {
    let mut parts = vec![size_in_words(settings)];
    parts.extend(Setting::all().filter_map(|setting| phrase(setting, settings)));
    if settings.faults == CUSTOM_SETTINGS.faults {
        parts.push("no fault".to_owned());
    }
    let last = parts.pop().expect("the size is always named");
    format!("{} and {last}", parts.join(", "))
}

/// A setting other than the size and the protocol, unless it has its default.
fn phrase(setting: Setting, settings: &Settings) -> Option<String> {
    if setting.get(settings) == setting.get(&CUSTOM_SETTINGS) {
        return None;
    }
    match (setting, settings.time) {
        (Setting::Fence, _) => match settings.workload {
            Workload::Update(Guard::Open) => Some("an unfenced store".to_owned()),
            Workload::Update(Guard::Writes) => Some("a fence on writes only".to_owned()),
            _ => None,
        },
        (Setting::Counters, _) if settings.counters.iter().any(|counter| *counter > 0) => {
            Some(format!("counters that begin at {}", setting.get(settings)?))
        }
        (Setting::Attempts, _) => Some(format!("{} each", count(settings.attempts, "attempt"))),
        (Setting::Ttl, Time::Timed { ttl, .. }) => Some(format!("a TTL of {}", count(ttl, "tick"))),
        (Setting::Margin, Time::Timed { margin, .. }) => {
            Some(format!("a margin of {}", count(margin, "tick")))
        }
        (Setting::FastNodes, Time::Timed { fast, .. }) => {
            Some(format!("clock drift of {}", count(fast, "tick")))
        }
        (Setting::SlowClients, Time::Timed { slow, .. }) => {
            Some(format!("client clocks that miss {}", count(slow, "tick")))
        }
        (Setting::Fault(fault), _) => Some(fault_phrase(fault, settings.faults.counts()[fault as usize])),
        _ => None,
    }
}

fn fault_phrase(fault: Fault, budget: u8) -> String {
    let noun = match fault {
        Fault::Loss => "a lost message",
        Fault::Jump => "a clock jump",
        Fault::JumpBack => "a backward clock jump",
        Fault::Rollback => "a restart from an old copy",
        Fault::ClockBack => "a client clock that is set back",
        Fault::Neighbour => "a lock in another hash slot",
        Fault::Slot => "another lock in the same hash slot",
        Fault::JoinerLoss => "a lost message of a joiner",
        Fault::JoinerRepeat => "a repeated request of a joiner",
        _ => {
            let name = fault.name().replace('-', " ");
            let article = if name.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" };
            &format!("{article} {name}")
        }
    };
    match budget {
        1 => noun.to_owned(),
        UNLIMITED => format!("{noun} any number of times"),
        budget => format!("{noun} up to {budget} times"),
    }
}

fn count(number: impl Into<usize>, noun: &str) -> String {
    match number.into() {
        1 => format!("1 {noun}"),
        number => format!("{number} {noun}s"),
    }
}
