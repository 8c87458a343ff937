//! Publish and subscribe.

use bytes::Bytes;

use crate::node::dispatch::Call;
use crate::node::reply::{ErrorReply, Reply};

pub(super) fn publish(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let copy = |at: usize| Bytes::copy_from_slice(&call.args[at]);
    Ok(Reply::count(call.state.bus.publish(&copy(1), &copy(2))))
}

/// The reply to a change of subscriptions, with the connection's new number of channels.
fn confirmation(call: &Call<'_>, kind: &str, channel: Option<&Bytes>) -> Reply {
    let count = Reply::count(call.session.channels.len());
    Reply::Push(vec![Reply::bulk(kind), Reply::bulk_or_null(channel), count])
}

pub(super) fn subscribe(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let mut replies = Vec::new();
    for channel in &call.args[1..] {
        let channel = Bytes::copy_from_slice(channel);
        call.state.bus.subscribe(&channel, call.session.subscriber());
        call.session.channels.insert(channel.clone());
        replies.push(confirmation(call, "subscribe", Some(&channel)));
    }
    Ok(Reply::Sequence(replies))
}

pub(super) fn unsubscribe(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let subscribed = &call.session.channels;
    let channels: Vec<Bytes> =
        if call.args.len() > 1 { call.args[1..].to_vec() } else { subscribed.iter().cloned().collect() };
    let mut replies = Vec::new();
    for channel in &channels {
        call.state.bus.unsubscribe(channel, call.session.id);
        call.session.channels.remove(channel);
        replies.push(confirmation(call, "unsubscribe", Some(channel)));
    }
    if channels.is_empty() {
        replies.push(confirmation(call, "unsubscribe", None));
    }
    Ok(Reply::Sequence(replies))
}

pub(super) fn channels(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::Array(Reply::bulks(call.state.bus.channels())))
}
