//! The wire format: keys, scripts, requests and their replies.

mod batch;
mod cached_script;
pub(crate) mod handshake;
pub(crate) mod layout;
mod pipeline;
mod precedence;
pub(crate) mod reply;
mod request;

pub(crate) use pipeline::{Pipeline, PipelineCommand};
pub(crate) use precedence::{ListedWaiter, Precedence, ReleaseNotice};
pub(crate) use reply::{Answer, Delivery};
pub(crate) use request::{RequestId, SessionRequest};
