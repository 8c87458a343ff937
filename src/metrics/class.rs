//! The optional label `class`, which groups lock names by their first part.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::sync::Mutex;

/// The maximum number of classes with a label of their own. Further classes share the label `other`, which
/// bounds the number of time series.
pub const MAX_CLASSES: usize = 50;

static ON: AtomicBool = AtomicBool::new(false);
static SEEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Adds the label `class` to metrics of locks: the part of the resource's name before the first `:`
/// or `/`, such as `invoices` for `invoices/42`. A backslash becomes `_`. Default: off.
///
/// At most [`MAX_CLASSES`] classes get a label of their own.
pub fn label_classes(on: bool) {
    ON.store(on, Ordering::Relaxed);
}

/// The class of this lock name, if classes are enabled.
pub(super) fn class(lock_name: &str) -> Option<String> {
    ON.load(Ordering::Relaxed).then(|| {
        // Replace backslashes: the Prometheus exporter renders `\` and `\\` alike, which would duplicate a
        // series.
        let class = lock_name.split([':', '/']).next().unwrap_or_default().replace('\\', "_");
        let mut seen = SEEN.lock();
        let known = seen.contains(&class) || (seen.len() < MAX_CLASSES && seen.insert(class.clone()));
        if known { class } else { "other".to_owned() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_what_many_names_begin_with_and_there_are_few() {
        assert_eq!(class("invoices/42"), None, "only for those who want it");
        label_classes(true);
        assert_eq!(class("invoices/42").as_deref(), Some("invoices"));
        assert_eq!(class("user:7/inbox").as_deref(), Some("user"));
        assert_eq!(class(r"a\\").as_deref(), Some("a__"));
        for number in 0..2 * MAX_CLASSES {
            class(&number.to_string());
        }
        assert_eq!(class("one more").as_deref(), Some("other"));
        assert_eq!(class("invoices/43").as_deref(), Some("invoices"), "those who were first keep theirs");
        label_classes(false);
    }
}
