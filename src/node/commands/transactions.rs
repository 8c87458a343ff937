//! Transaction commands: `MULTI` and `EXEC`.

use crate::node::dispatch::Call;
use crate::node::reply::{ErrorReply, Reply};
use crate::node::session::Transaction;

pub(super) fn multi(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    if call.session.transaction.is_some() {
        return Err(ErrorReply::new("ERR MULTI calls can not be nested"));
    }
    call.session.transaction = Some(Transaction::default());
    Ok(Reply::OK)
}

pub(super) fn exec(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let transaction = call.session.transaction.take().ok_or(ErrorReply::new("ERR EXEC without MULTI"))?;
    if transaction.has_error {
        return Err(ErrorReply::new("EXECABORT Transaction discarded because of previous errors."));
    }
    let run = |args: &Vec<_>| call.dispatcher.dispatch(call.state, call.session, args);
    Ok(Reply::Array(transaction.commands.iter().map(run).collect()))
}
