//! Sentences for traces.

use super::action::Action;
use super::settings::Style;
use super::state::State;
use crate::world::client;

/// Describes a step for a trace.
pub fn describe(before: &State, action: Action, after: &State) -> String {
    let outcome = if after.writes > before.writes {
        format!("is applied as version {}", after.keys.value.version())
    } else {
        "changes nothing".to_owned()
    };
    let read = |who: usize, when: &str| match after.writers[who].base {
        Some(base) if !after.writers[who].has_ended() => {
            format!("{} reads version {}{when}", client(who), base.version)
        }
        _ => format!("the store rejects {}'s token", client(who)),
    };
    match action {
        Action::Begin(who, style) => format!("{} {}", client(who), intention(style)),
        Action::Read(who) => read(who, ""),
        Action::ReadLate(who) => read(who, ", after the first value's deadline"),
        Action::LoseRead(who) => format!("{} sends a read, and gets no reply", client(who)),
        Action::LateRead(who) => format!("{}'s unanswered read arrives", client(who)),
        Action::Renew(who) => format!("{} ends any reservation, without using the value", client(who)),
        Action::Send(who) if after.writers[who].has_ended() => {
            format!("{} finds that its claim has ended", client(who))
        }
        Action::Send(who) => format!("{} sends a write", client(who)),
        Action::Unheard(who) => format!("a copy of {}'s write {outcome}, and the reply is lost", client(who)),
        Action::Reply(who) => format!("{}'s write {outcome}", client(who)),
        Action::Cancel(who) => {
            format!("{}'s server cancels the write, unless a copy was applied", client(who))
        }
        Action::Late(who) => format!("a copy of {}'s refused write {outcome}", client(who)),
        Action::Abandon(who) => format!("{} abandons its write, which may still arrive", client(who)),
        Action::LateAbandoned(who) => format!("{}'s abandoned write {outcome}", client(who)),
        Action::Evict => {
            "the store evicts the value, and with it the version and the largest token".to_owned()
        }
        Action::PurgeAndAdd => "the task is purged or cancelled, and its name is added again".to_owned(),
    }
}

const fn intention(style: Style) -> &'static str {
    match style {
        Style::Versioned => "will write with an expected version",
        Style::Removal => "will remove the value with an expected version",
        Style::LockedUpdate => "begins an update under the lock",
        Style::Holder => "will read and write under its lease, without a version",
        Style::Leader => "will write under its lease, without reading",
        Style::Edit => "runs a copy of an edit",
        Style::Unconditional => "will write without a condition",
        Style::VersionedResult => "claims the task, whose result will expect a version",
        Style::FencedResult => "claims the task, whose result will be written under its lease",
    }
}
