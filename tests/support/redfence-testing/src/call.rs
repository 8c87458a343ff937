//! Parses the Redis commands that a client sends to a node into protocol operations.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use redfence_proto::node::lua::{Script, TOMBSTONE_PREFIX};
use redfence_proto::redlock::{Operation, batch};
use redfence_proto::rejoin::{Entry, Kind};
use redfence_proto::values::{Ending, Terms, Tombstone};
use redfence_proto::{Owner, Request, Ttl};

/// A command that reads or changes what the protocol keeps at a node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum NodeCall {
    /// An operation on a lock.
    Operation(Operation),
    /// The handshake, or a step of a join.
    Join(Request),
    /// A handshake that writes nothing.
    ReadOnlyHandshake,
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
pub struct ParsedCall {
    /// The lock key; empty if the command is about the whole node.
    pub lock_name: String,
    /// `None` for a plain command.
    pub script: Option<Script>,
    pub call: NodeCall,
}

static DIGESTS: LazyLock<BTreeMap<String, Script>> = LazyLock::new(|| {
    let digest = |script: Script| redis::Script::new(script.text()).get_hash().to_owned();
    Script::ALL.into_iter().map(|script| (digest(script), script)).collect()
});

impl NodeCall {
    /// The operation, if the call is about a lock.
    pub const fn operation(&self) -> Option<Operation> {
        if let Self::Operation(operation) = *self { Some(operation) } else { None }
    }
}

fn parse_number(word: &str) -> Option<u64> {
    word.parse().ok()
}

fn parse_ttl(word: &str) -> Option<Ttl> {
    Ttl::from_millis(parse_number(word)?)
}

fn parse_ending(word: &str) -> Option<Ending> {
    [Ending::Released, Ending::Broken].into_iter().find(|ending| ending.as_str() == word)
}

/// The one call that a command makes, or the members of a batch. `None` for a command that changes no lock,
/// tombstone or record.
pub fn parse(words: &[String]) -> Option<Vec<ParsedCall>> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (script, keys, rest) = match words[..] {
        ["SET", key, owner, "NX", "PX", ttl_millis] => {
            let call =
                NodeCall::Operation(parse_lock_operation(Script::AcquireClassic, &[owner, ttl_millis])?);
            return Some(vec![ParsedCall { lock_name: key.to_owned(), script: None, call }]);
        }
        ["EVALSHA", digest, keys, ref rest @ ..] => (*DIGESTS.get(digest)?, keys, rest),
        ["EVAL", text, keys, ref rest @ ..] => {
            (Script::ALL.into_iter().find(|script| script.text() == text)?, keys, rest)
        }
        _ => return None,
    };
    let (keys, argv) = rest.split_at_checked(keys.parse().ok()?)?;
    if let Some(members) = batch::members(script, keys, argv) {
        let parsed = |member: batch::Member<'_, &str>| ParsedCall {
            lock_name: (*member.lock).to_owned(),
            script: Some(script),
            call: NodeCall::Operation(member.operation),
        };
        return Some(members.into_iter().map(parsed).collect());
    }
    let (lock_name, call) = match script {
        Script::Inspect | Script::Sweep => return None,
        Script::Join | Script::Copy => ("", parse_node_call(argv)),
        _ => (*keys.first()?, parse_lock_operation(script, argv).map(NodeCall::Operation)),
    };
    let call = call.unwrap_or_else(|| panic!("cannot parse {script:?} {argv:?}"));
    Some(vec![ParsedCall { lock_name: lock_name.to_owned(), script: Some(script), call }])
}

fn parse_lock_operation(script: Script, argv: &[&str]) -> Option<Operation> {
    let owner: Owner = argv.first()?.parse().ok()?;
    Some(match (script, &argv[1..]) {
        (Script::Acquire, &[ttl_millis, _, "-1", ..]) => {
            Operation::Restore { owner, ttl: parse_ttl(ttl_millis)? }
        }
        (Script::Acquire, &[ttl_millis, _, hint, ..]) => {
            Operation::Acquire { owner, ttl: parse_ttl(ttl_millis)?, hint: parse_number(hint)? }
        }
        (Script::AcquireClassic, &[ttl_millis, ..]) => {
            Operation::AcquireClassic { owner, ttl: parse_ttl(ttl_millis)? }
        }
        (Script::Confirm, &[counter, _]) => Operation::Confirm { owner, counter: parse_number(counter)? },
        (Script::Extend, &[ttl_millis]) => Operation::Extend { owner, ttl: parse_ttl(ttl_millis)? },
        (Script::Renew, &["1"]) => Operation::Check { owner },
        (Script::Renew, &[ttl_millis]) => Operation::Renew { owner, ttl: parse_ttl(ttl_millis)? },
        (Script::Release, _) => Operation::Release { owner },
        (Script::End, &[_, _, ttl_millis, reason, unless]) => {
            let tombstone = Tombstone {
                ending: parse_ending(reason)?,
                ttl: parse_ttl(ttl_millis)?,
                unless: parse_number(unless),
            };
            Operation::End { owner, tombstone }
        }
        _ => return None,
    })
}

fn parse_node_call(argv: &[&str]) -> Option<NodeCall> {
    Some(NodeCall::Join(match *argv {
        ["peek"] | ["peek", "history"] => return Some(NodeCall::ReadOnlyHandshake),
        [_] | [_, "history"] => Request::Handshake { longest: Ttl::MIN },
        [_, "claim", epoch, ..] => Request::Claim { epoch: parse_number(epoch)? },
        [_, "begin", epoch, ..] => Request::Begin { epoch: parse_number(epoch)? },
        [_, "raise", from, epoch, ..] => {
            Request::Raise { from: parse_number(from)?, epoch: parse_number(epoch)? }
        }
        [_, "forget", from, ..] => Request::Forget { from: parse_number(from)? },
        [_, "admit", epoch, floor, cluster, nodes, max_ttl, restarts, ..] => {
            let terms = Terms {
                cluster: parse_number(cluster)?,
                nodes: nodes.parse().ok()?,
                longest: parse_number(max_ttl)?,
                trusts_restarts: restarts == "trusted",
            };
            Request::Admit { epoch: parse_number(epoch)?, floor: parse_number(floor)?, terms }
        }
        [_, step @ ("read" | "review"), epoch, _, after] => {
            return Some(NodeCall::Read {
                epoch: parse_number(epoch)?,
                claimed: step == "review",
                after: after.to_owned(),
            });
        }
        [_, "write", epoch, quarantine, ref entries @ ..] => {
            let entries = entries.chunks(3).map(parse_entry).collect::<Option<_>>()?;
            return Some(NodeCall::Write {
                epoch: parse_number(epoch)?,
                quarantine: parse_number(quarantine)?,
                entries,
            });
        }
        _ => return None,
    }))
}

fn parse_entry(words: &[&str]) -> Option<Entry> {
    let &[key, value, ttl_millis] = words else { return None };
    let (kind, owner) = match key.strip_prefix(TOMBSTONE_PREFIX) {
        Some(owner) => (Kind::Tombstone(parse_ending(value)?), owner),
        None => (Kind::Lease(key.to_owned()), value),
    };
    Some(Entry { kind, owner: owner.parse().ok()?, remaining_ttl: parse_number(ttl_millis)? })
}
