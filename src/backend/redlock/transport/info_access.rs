//! Whether scripts, the client, or neither can read a server's incarnation on one connection (`R10`).

use std::borrow::Cow;

use crate::lease::Incarnation;

/// Who has read the server's incarnation.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) enum InfoAccess {
    #[default]
    Unread,
    Scripts,
    /// Scripts may not call `INFO`. This Lua prelude gives them what the client has read.
    Client(String),
    /// `INFO` is denied to the client too. It is not sent again, because Redis logs every denial.
    Hidden,
}

impl InfoAccess {
    /// Whether scripts cannot read the incarnation.
    pub(crate) const fn is_denied_to_scripts(&self) -> bool {
        matches!(self, Self::Client(_) | Self::Hidden)
    }

    /// Records what a script has found, unless another handshake has already found that scripts may not call
    /// `INFO`.
    pub(crate) fn note(&mut self, found: Self) {
        if !self.is_denied_to_scripts() {
            *self = found;
        }
    }

    pub(crate) const fn incarnation(&self) -> Incarnation {
        match self {
            Self::Unread | Self::Scripts => Incarnation::ReadByScripts,
            Self::Client(_) => Incarnation::ReadByClient,
            Self::Hidden => Incarnation::Hidden,
        }
    }

    /// The text to send for a script that reads the incarnation.
    pub(crate) fn script<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if let Self::Client(prelude) = self { [prelude, text].concat().into() } else { text.into() }
    }
}
