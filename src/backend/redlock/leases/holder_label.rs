//! The label that describes a session's holder to operators. It is written at the acquisition and after each extension.

use std::sync::Arc;

use tokio::task::JoinHandle;

use super::exchange::Exchange;
use super::table::Outbox;
use crate::backend::AcquireOptions;
use crate::lease::Label;
use crate::proto::primitives::role::Role;
use crate::proto::{FencingToken, Timestamp};

pub(super) struct HolderLabel {
    text: Option<Arc<str>>,
    /// The lease is a leader's term, so its label includes the token.
    is_term: bool,
    leaves_with_grant: bool,
    /// The label as it is stored on the nodes, once it has been written.
    stored: Option<Box<Label>>,
    latest_write: Option<JoinHandle<()>>,
}

impl HolderLabel {
    pub(super) fn new(options: &AcquireOptions) -> Self {
        Self {
            text: options.label.clone(),
            is_term: options.role == Some(Role::Leader),
            leaves_with_grant: options.labels_attempts,
            stored: None,
            latest_write: None,
        }
    }

    /// The label's key names the owner value, so the label of an attempt that fails is never read.
    pub(super) fn attempt_begins(&mut self, exchange: &Exchange, outbox: &mut Outbox) {
        let Some(text) = self.text.as_deref() else { return };
        if !self.leaves_with_grant {
            return;
        }
        let cluster = Arc::clone(&exchange.cluster);
        let label = Label::new(text, cluster.clock.unix_micros());
        let owner = exchange.session.owner();
        let ttl = exchange.config.ttl.as_duration();
        self.stored = Some(Box::new(label.clone()));
        // The driver polls this before it flushes the grant. A task of its own would need another write.
        outbox.futures.push(Box::pin(async move {
            cluster.write_label(owner, Some(&label), ttl).await;
            Vec::new()
        }));
    }

    pub(super) fn acquired(
        &mut self,
        exchange: &Exchange,
        token: Option<FencingToken>,
        valid_until: Timestamp,
    ) {
        let Some(text) = self.text.as_deref() else { return };
        if self.leaves_with_grant {
            return;
        }
        let term_token = if self.is_term { token } else { None };
        let label = Label::new(text, exchange.cluster.clock.unix_micros()).with_token(term_token);
        self.stored = Some(Box::new(label));
        self.write(exchange, valid_until);
    }

    /// Writes the label in the background.
    pub(super) fn write(&mut self, exchange: &Exchange, valid_until: Timestamp) {
        let Some(label) = self.stored.clone() else { return };
        let cluster = Arc::clone(&exchange.cluster);
        let owner = exchange.session.owner();
        let validity = valid_until.since(cluster.clock.now());
        let write = async move { cluster.write_label(owner, Some(&label), validity).await };
        self.latest_write = Some(tokio::spawn(write));
    }

    /// Makes a drain wait for the latest write, because the program that keeps a lease may exit right after draining.
    pub(super) fn delay_drain(&mut self, exchange: &Exchange) {
        if let Some(write) = self.latest_write.take() {
            exchange.cluster.tasks.spawn(write);
        }
    }
}
