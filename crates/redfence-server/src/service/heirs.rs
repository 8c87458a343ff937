//! The labels of the updates that have inherited a lease at this server. The nodes still have their predecessor's.

use std::collections::HashMap;
use std::sync::MutexGuard;

use redfence::Owner;
use redfence::lock::{Label, Overview};
use redfence::sync::Mutex;

/// By owner value, as an [`Overview`] shows it.
#[derive(Default)]
pub(crate) struct Heirs(Mutex<HashMap<String, Label>>);

impl Heirs {
    pub(crate) fn insert(&self, owner: Owner, label: Label) {
        self.labels().insert(owner.to_string(), label);
    }

    pub(crate) fn remove(&self, owner: Owner) {
        let mut labels = self.labels();
        if !labels.is_empty() {
            labels.remove(&owner.to_string());
        }
    }

    /// Replaces the label of a lock that an heir holds.
    pub(crate) fn name_holder(&self, lock: &mut Overview) {
        if let Some(owner) = &lock.holder
            && let Some(label) = self.labels().get(owner)
        {
            lock.label = Some(label.clone());
        }
    }

    fn labels(&self) -> MutexGuard<'_, HashMap<String, Label>> {
        self.0.lock()
    }
}
