//! The wire format: keys, scripts, requests and their replies.

mod batch;
pub(crate) mod handshake;
pub(crate) mod layout;
mod loadable;
mod message;
mod precedence;
mod question;
pub(crate) mod reply;

pub(crate) use message::{Call, Message};
pub(crate) use precedence::{Listing, Precedence, ReleaseNotice};
pub(crate) use question::{Question, Tag};
pub(crate) use reply::{Answer, Delivery};
