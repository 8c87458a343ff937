//! The meaning of the commands that a client sends to a node.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use redfence_proto::batch;
use redfence_proto::lua::{Script, TOMBSTONE_PREFIX};
use redfence_proto::message::Terms;
use redfence_proto::operation::{Ending, Operation, Tombstone};
use redfence_proto::rejoin::{Entry, Kind};
use redfence_proto::{Owner, Request, Ttl};

/// A command that reads or changes what the protocol keeps at a node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Call {
    /// An operation on a lock, the handshake, or a step of a join.
    Operation(Operation),
    /// A handshake that writes nothing.
    Peek,
    /// A rejoin reads the entries whose keys follow `after`, at a node that it has claimed or raised.
    Read {
        epoch: u64,
        claimed: bool,
        after: String,
    },
    Write {
        epoch: u64,
        quarantine: u64,
        entries: Vec<Entry>,
    },
}

/// A recognized command.
pub(super) struct Parsed {
    /// The lock key; empty if the command is about the whole node.
    pub(super) resource: String,
    /// `None` for a plain command.
    pub(super) script: Option<Script>,
    pub(super) call: Call,
}

static DIGESTS: LazyLock<BTreeMap<String, Script>> = LazyLock::new(|| {
    let digest = |script: Script| redis::Script::new(script.text()).get_hash().to_owned();
    Script::ALL.into_iter().map(|script| (digest(script), script)).collect()
});

impl Call {
    /// The request of the session or the join that stands behind it.
    pub(crate) const fn request(&self) -> Option<Request> {
        let Self::Operation(operation) = *self else { return None };
        Some(match operation {
            Operation::Request(request) => request,
            Operation::Restore { owner, ttl } => Request::Acquire { owner, ttl, hint: 0 },
            Operation::Renew { owner, ttl } => Request::Extend { owner, ttl },
            Operation::End { owner, .. } => Request::Release { owner },
        })
    }
}

fn number(word: &str) -> Option<u64> {
    word.parse().ok()
}

fn ttl(word: &str) -> Option<Ttl> {
    Ttl::from_millis(number(word)?)
}

fn ending(word: &str) -> Option<Ending> {
    [Ending::Released, Ending::Broken].into_iter().find(|ending| ending.as_str() == word)
}

/// The one call that a command makes, or the members of a batch. `None` for a command that changes no lock,
/// tombstone or record.
pub(super) fn parse(words: &[String]) -> Option<Vec<Parsed>> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (script, keys, rest) = match words[..] {
        ["SET", key, owner, "NX", "PX", life] => {
            let call = Call::Operation(on_lock(Script::AcquireClassic, &[owner, life])?);
            return Some(vec![Parsed { resource: key.to_owned(), script: None, call }]);
        }
        ["EVALSHA", digest, keys, ref rest @ ..] => (*DIGESTS.get(digest)?, keys, rest),
        ["EVAL", text, keys, ref rest @ ..] => {
            (Script::ALL.into_iter().find(|script| script.text() == text)?, keys, rest)
        }
        _ => return None,
    };
    let (keys, argv) = rest.split_at_checked(keys.parse().ok()?)?;
    if let Some(members) = batch::members(script, keys, argv) {
        let parsed = |member: batch::Member<'_, &str>| Parsed {
            resource: (*member.lock).to_owned(),
            script: Some(script),
            call: Call::Operation(member.operation),
        };
        return Some(members.into_iter().map(parsed).collect());
    }
    let (resource, call) = match script {
        Script::Inspect | Script::Sweep => return None,
        Script::Join | Script::Copy => ("", on_node(argv)),
        _ => (*keys.first()?, on_lock(script, argv).map(Call::Operation)),
    };
    let call = call.unwrap_or_else(|| panic!("the judge cannot follow {script:?} {argv:?}"));
    Some(vec![Parsed { resource: resource.to_owned(), script: Some(script), call }])
}

fn on_lock(script: Script, argv: &[&str]) -> Option<Operation> {
    let owner: Owner = argv.first()?.parse().ok()?;
    Some(Operation::Request(match (script, &argv[1..]) {
        (Script::Acquire, &[life, _, "-1", ..]) => {
            return Some(Operation::Restore { owner, ttl: ttl(life)? });
        }
        (Script::Acquire, &[life, _, hint, ..]) => {
            Request::Acquire { owner, ttl: ttl(life)?, hint: number(hint)? }
        }
        (Script::AcquireClassic, &[life, ..]) => Request::AcquireClassic { owner, ttl: ttl(life)? },
        (Script::Confirm, &[to, _]) => Request::Confirm { owner, number: number(to)? },
        (Script::Extend, &[life]) => Request::Extend { owner, ttl: ttl(life)? },
        (Script::Renew, &[life]) => return Some(Operation::Renew { owner, ttl: ttl(life)? }),
        (Script::Release, _) => Request::Release { owner },
        (Script::End, &[_, _, life, how, unless]) => {
            let tombstone = Tombstone { ending: ending(how)?, ttl: ttl(life)?, unless: number(unless) };
            return Some(Operation::End { owner, tombstone });
        }
        _ => return None,
    }))
}

fn on_node(argv: &[&str]) -> Option<Call> {
    Some(Call::Operation(Operation::Request(match *argv {
        ["peek"] | ["peek", "history"] => return Some(Call::Peek),
        [_] | [_, "history"] => Request::Greet { longest: Ttl::MIN },
        [_, "claim", epoch, ..] => Request::Claim { epoch: number(epoch)? },
        [_, "begin", epoch, ..] => Request::Begin { epoch: number(epoch)? },
        [_, "raise", from, epoch, ..] => Request::Raise { from: number(from)?, epoch: number(epoch)? },
        [_, "forget", from, ..] => Request::Forget { from: number(from)? },
        [_, "admit", epoch, floor, cluster, nodes, longest, restarts, ..] => {
            let terms = Terms {
                cluster: number(cluster)?,
                nodes: nodes.parse().ok()?,
                longest: number(longest)?,
                trusts_restarts: restarts == "trusted",
            };
            Request::Admit { epoch: number(epoch)?, floor: number(floor)?, terms }
        }
        [_, step @ ("read" | "review"), epoch, _, after] => {
            return Some(Call::Read {
                epoch: number(epoch)?,
                claimed: step == "review",
                after: after.to_owned(),
            });
        }
        [_, "write", epoch, quarantine, ref entries @ ..] => {
            let entries = entries.chunks(3).map(entry).collect::<Option<_>>()?;
            return Some(Call::Write { epoch: number(epoch)?, quarantine: number(quarantine)?, entries });
        }
        _ => return None,
    })))
}

fn entry(words: &[&str]) -> Option<Entry> {
    let &[key, value, life] = words else { return None };
    let (kind, owner) = match key.strip_prefix(TOMBSTONE_PREFIX) {
        Some(owner) => (Kind::Tombstone(ending(value)?), owner),
        None => (Kind::Lease(key.to_owned()), value),
    };
    Some(Entry { kind, owner: owner.parse().ok()?, life: number(life)? })
}
