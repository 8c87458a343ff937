//! Notices tasks that overwrite each other's results.

#[derive(Debug, Default)]
pub(super) struct ResultKeys {
    /// The keys that the last completed task has replaced.
    last: Vec<String>,
    has_reported: bool,
}

impl ResultKeys {
    /// Returns a key that consecutive tasks have replaced, but only the first time.
    pub(super) fn note(&mut self, replaced: Vec<String>) -> Option<String> {
        let repeated = replaced.iter().find(|key| !self.has_reported && self.last.contains(key)).cloned();
        self.has_reported |= repeated.is_some();
        self.last = replaced;
        repeated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_key_is_reported_once() {
        let mut keys = ResultKeys::default();
        let reported = ["a", "b", "b", "b"].map(|key| keys.note(vec![key.to_owned()]));
        assert_eq!(reported, [None, None, Some("b".to_owned()), None]);
    }
}
