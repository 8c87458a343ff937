//! Transaction commands: `MULTI` and `EXEC`.

use crate::node::dispatch::Call;
use crate::node::reply::{Fault, Reply};
use crate::node::session::Transaction;

pub(super) fn multi(call: &mut Call<'_>) -> Result<Reply, Fault> {
    if call.session.transaction.is_some() {
        return Err(Fault::new("ERR MULTI calls can not be nested"));
    }
    call.session.transaction = Some(Transaction::default());
    Ok(Reply::OK)
}

pub(super) fn exec(call: &mut Call<'_>) -> Result<Reply, Fault> {
    let transaction = call.session.transaction.take().ok_or(Fault::new("ERR EXEC without MULTI"))?;
    if transaction.broken {
        return Err(Fault::new("EXECABORT Transaction discarded because of previous errors."));
    }
    let run = |args: &Vec<_>| call.dispatcher.dispatch(call.state, call.session, args);
    Ok(Reply::Array(transaction.commands.iter().map(run).collect()))
}
