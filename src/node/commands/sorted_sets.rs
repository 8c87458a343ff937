//! Sorted sets with whole scores: the indexes of the Redis store, and wait lists.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use crate::node::dispatch::{Call, integer};
use crate::node::reply::{ErrorReply, Reply};
use crate::proto::values::MAX_COUNTER;

pub(super) fn zadd(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let args = call.args;
    let (pairs, []) = args[2..].as_chunks::<2>() else { return Err(ErrorReply::SYNTAX) };
    let score = |word: &Bytes| u64::try_from(integer(word)?).ok().filter(|score| *score <= MAX_COUNTER);
    let scores: Option<Vec<_>> = pairs.iter().map(|[word, _]| score(word)).collect();
    let scores =
        scores.ok_or(ErrorReply::new("ERR this node supports only whole scores from 0 to 2^53 - 1"))?;
    let mut added = 0;
    for ([_, member], score) in pairs.iter().zip(scores) {
        added += i64::from(call.keyspace().set_score(&args[1], member, Some(score))?.is_none());
    }
    Ok(Reply::Int(added))
}

pub(super) fn zrem(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let args = call.args;
    let mut removed = 0;
    for member in &args[2..] {
        removed += i64::from(call.keyspace().set_score(&args[1], member, None)?.is_some());
    }
    Ok(Reply::Int(removed))
}

/// Scores are listed as in RESP2, which is how scripts see them.
pub(super) fn zrange(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let with_scores = match call.args.len() {
        4 => false,
        5 if call.word(4) == "withscores" => true,
        _ => return Err(ErrorReply::SYNTAX),
    };
    let start = call.integer(2)?;
    let stop = call.integer(3)?;
    let members = call.state.keyspace.sorted_set(&call.args[1])?;
    let len = members.map_or(0, |members| members.len() as i64);
    let [start, stop] = [start, stop].map(|index| if index < 0 { index + len } else { index });
    let [start, end] = [start, stop.saturating_add(1)].map(|index| index.clamp(0, len) as usize);
    let mut replies = Vec::new();
    for (score, member) in members.into_iter().flat_map(|members| members.iter()).take(end).skip(start) {
        replies.push(Reply::Bulk(member.clone()));
        replies.extend(with_scores.then(|| Reply::bulk(score.to_string())));
    }
    Ok(Reply::Array(replies))
}

pub(super) fn zrank(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let rank = call.state.keyspace.sorted_set(&call.args[1])?.and_then(|members| members.rank(&call.args[2]));
    Ok(rank.map_or(Reply::Null, Reply::count))
}

pub(super) fn zlexcount(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::Int(range(call)?.count() as i64))
}

pub(super) fn zrangebylex(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let [offset, count] = match call.args.len() {
        4 => [0, -1],
        7 if call.word(4) == "limit" => [call.integer(5)?, call.integer(6)?],
        _ => return Err(ErrorReply::SYNTAX),
    }
    .map(|number| usize::try_from(number).unwrap_or(usize::MAX));
    Ok(Reply::Array(Reply::bulks(range(call)?.skip(offset).take(count))))
}

fn range<'a>(call: &'a Call<'_>) -> Result<impl Iterator<Item = &'a Bytes> + use<'a>, ErrorReply> {
    let min = &call.args[2];
    let max = &call.args[3];
    let from = (bound(min)?, Bound::Unbounded);
    let to = (Bound::Unbounded, bound(max)?);
    let members = call.state.keyspace.sorted_set(&call.args[1])?;
    // `bound` reads both signs as unbounded, but nothing lies above `+` or below `-`.
    let members = if min == "+" || max == "-" { None } else { members };
    let members = members.map(|members| members.by_member(from)).into_iter().flatten();
    Ok(members.take_while(move |member| to.contains(*member)))
}

fn bound(word: &Bytes) -> Result<Bound<Bytes>, ErrorReply> {
    match &word[..] {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', ..] => Ok(Bound::Included(word.slice(1..))),
        [b'(', ..] => Ok(Bound::Excluded(word.slice(1..))),
        _ => Err(ErrorReply::new("ERR min or max not valid string range item")),
    }
}
