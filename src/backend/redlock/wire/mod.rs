//! The wire format: keys, scripts, requests and their replies.

pub(crate) mod handshake;
pub(crate) mod layout;
pub(crate) mod loadable;
pub(crate) mod question;
