//! A call of one function of the schema, and the rows that it returns.
//!
//! A request is one message of the simple query protocol. Only that protocol can set the isolation
//! level, run the call and commit in one message, so a client that stalls never holds a row lock.
//! It has no parameters; [`Argument`] admits only values that need no escaping.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};

use super::errors;
use crate::backend::queue::names;
use crate::lease::report::NodeError;
use crate::proto::Owner;

/// Percent-encoded text: ASCII letters, digits, `-`, `_` and `%`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Encoded(String);

impl Encoded {
    pub(super) fn new(text: &str) -> Self {
        Self(names::encoded(text))
    }

    /// Takes the name of a queue, which is already encoded. Anything else is encoded now.
    pub(super) fn queue(name: &str) -> Self {
        let is_safe = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_%".contains(&byte));
        if is_safe { Self(name.to_owned()) } else { Self::new(name) }
    }
}

/// The primary key of an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct EntryId {
    pub(super) slot: u64,
    pub(super) token: u64,
}

/// An SQL literal.
pub(super) enum Argument<'a> {
    Text(&'a Encoded),
    Owner(Owner),
    Number(u64),
    Flag(bool),
    Numbers(Vec<u64>),
    Null,
}

impl fmt::Display for Argument<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(Encoded(text)) => write!(f, "'{text}'"),
            Self::Owner(owner) => write!(f, "'{owner}'"),
            Self::Number(number) => write!(f, "{number}"),
            Self::Flag(flag) => write!(f, "{flag}"),
            Self::Numbers(numbers) => write!(f, "'{{{}}}'", joined(numbers)),
            Self::Null => f.write_str("NULL"),
        }
    }
}

/// The query that calls `function`.
pub(super) fn call(function: &'static str, arguments: &[Argument<'_>]) -> String {
    format!("SELECT * FROM redfence_lock.{function}({})", joined(arguments))
}

/// Makes `query` a transaction that stops waiting for locks when the client stops waiting for it.
pub(super) fn transaction(query: &str, timeout: Duration) -> String {
    let limit = timeout.as_millis().max(1);
    format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {limit}; {query}")
}

fn joined(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// A row of a reply, in text format.
pub(super) struct Row(SimpleQueryRow);

impl Row {
    /// `None` if the value is null.
    pub(super) fn text(&self, column: usize) -> Option<&str> {
        self.0.try_get(column).ok().flatten()
    }

    pub(super) fn is_true(&self, column: usize) -> bool {
        self.text(column) == Some("t")
    }

    pub(super) fn get<T: FromStr>(&self, column: usize) -> Result<T, NodeError> {
        self.text(column).and_then(|text| text.parse().ok()).ok_or_else(errors::unexpected_reply)
    }
}

pub(super) fn rows(reply: Vec<SimpleQueryMessage>) -> Vec<Row> {
    let row = |message| match message {
        SimpleQueryMessage::Row(row) => Some(Row(row)),
        _ => None,
    };
    reply.into_iter().filter_map(row).collect()
}

/// The result of a function that returns a boolean; `None` for null, or if the schema does not exist.
pub(super) fn boolean_result(rows: &[Row]) -> Option<bool> {
    rows.first().filter(|row| row.text(0).is_some()).map(|row| row.is_true(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_argument_can_end_its_literal() {
        let texts = [Encoded::new("a'b\\"), Encoded::queue("a%2Fb"), Encoded::queue("');--")];
        let mut arguments: Vec<_> = texts.iter().map(Argument::Text).collect();
        arguments.extend([Argument::Numbers(vec![1, 2]), Argument::Flag(true), Argument::Null]);
        assert_eq!(
            call("f", &arguments),
            "SELECT * FROM redfence_lock.f('a%27b%5C','a%2Fb','%27%29%3B--','{1,2}',true,NULL)"
        );
    }
}
