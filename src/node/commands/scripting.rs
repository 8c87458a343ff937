//! Script commands: `EVAL`, `EVALSHA` and `SCRIPT`.

use bytes::Bytes;

use crate::node::dispatch::Call;
use crate::node::lock_scripts;
use crate::node::lua::{self, ScriptCall};
use crate::node::reply::{ErrorReply, Reply};

/// How many of the arguments are keys.
fn key_count(call: &Call<'_>) -> Result<usize, ErrorReply> {
    let count = call.integer(2)?;
    let count =
        usize::try_from(count).map_err(|_| ErrorReply::new("ERR Number of keys can't be negative"))?;
    if count > call.args.len() - 3 {
        return Err(ErrorReply::new("ERR Number of keys can't be greater than number of args"));
    }
    Ok(count)
}

pub(super) fn eval(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let count = key_count(call)?;
    let text = &call.args[1];
    let digest = call.state.scripts.insert(text, lua::check)?;
    run(call, &digest, text, count)
}

pub(super) fn evalsha(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let count = key_count(call)?;
    let digest = call.word(1);
    let missing = ErrorReply::new("NOSCRIPT No matching script. Please use EVAL.");
    let text = call.state.scripts.text(&digest).ok_or(missing)?;
    run(call, &digest, &text, count)
}

fn run(call: &mut Call<'_>, digest: &str, text: &Bytes, count: usize) -> Result<Reply, ErrorReply> {
    let (keys, argv) = call.args[3..].split_at(count);
    if let Some(outcome) = lock_scripts::run(call.state, digest, keys, argv) {
        return outcome;
    }
    if let Some(text) = lock_scripts::mutated(call.state.keyspace.mutants, digest) {
        let digest = &sha1_smol::Sha1::from(&text).digest().to_string();
        let text = text.as_bytes();
        return lua::run(call, &ScriptCall { digest, text, keys, argv });
    }
    lua::run(call, &ScriptCall { digest, text, keys, argv })
}

pub(super) fn load(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    call.state.scripts.insert(&call.args[2], lua::check).map(Reply::bulk)
}

pub(super) fn flush(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    call.state.scripts.clear();
    Ok(Reply::OK)
}
