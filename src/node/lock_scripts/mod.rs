//! The lock's frequent scripts, executed by the node specification instead of by Lua.
//!
//! A call of one of them, by text or by digest, runs [`apply`](crate::proto::node::apply) on this node's
//! keys, which is the code that the model checks. The specification cannot express every call (an owner that
//! is no 128-bit number, a TTL of zero, a missing argument) or a node record in another format. Those run as
//! Lua, so that the reply always equals that of Redis. So do the other scripts, and those of older releases.

mod batch;
mod join;
mod single;
pub(super) mod store;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::LazyLock;

use bytes::Bytes;

use self::single::Outcome;
use super::state::State;
use super::wait_list::WaitList;
use crate::proto::mutant::Mutants;
use crate::proto::node::lua::Script;
use crate::proto::wait::waitlist::scripts::WAIT;

#[derive(Clone, Copy)]
enum KnownScript {
    Lock(Script),
    Wait,
}

static BY_DIGEST: LazyLock<HashMap<String, KnownScript>> = LazyLock::new(|| {
    let all = Script::ALL.map(|script| (script.text(), KnownScript::Lock(script)));
    let digest = |(text, known)| (sha1_smol::Sha1::from(text).digest().to_string(), known);
    all.into_iter().chain([(WAIT, KnownScript::Wait)]).map(digest).collect()
});

/// Runs a script if it is one of the lock's and the specification can express the call.
pub(crate) fn run(state: &mut State, digest: &str, keys: &[Bytes], argv: &[Bytes]) -> Outcome {
    if state.interprets_all_scripts {
        return None;
    }
    let script = match (*BY_DIGEST.get(digest)?, keys) {
        (KnownScript::Lock(script), _) => script,
        (KnownScript::Wait, [lock]) => return WaitList::of(state, lock)?.wait(argv).map(Ok),
        (KnownScript::Wait, _) => return None,
    };
    match script.member() {
        Some(_) => batch::run(state, script, keys, argv),
        None => single::run(state, script, keys, argv),
    }
}

/// The text of a script that runs as Lua, if the mutant in force changes it.
pub(crate) fn mutated(mutants: Mutants, digest: &str) -> Option<String> {
    let (from, to) = match mutants.name()? {
        "write-without-claim" => {
            ("step ~= 'read' and claimed", "step == 'write' or step ~= 'read' and claimed")
        }
        "page-without-vote" => ("step == 'read' and record.vote == epoch", "step ~= 'write'"),
        _ => return None,
    };
    matches!(BY_DIGEST.get(digest)?, KnownScript::Lock(Script::Copy))
        .then(|| Script::Copy.text().replace(from, to))
}
