//! A part of a state that is copied and hashed only when it changes.

use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use crate::world::mix;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Shared<T> {
    digest: u64,
    value: Arc<T>,
}

impl<T: Clone + Hash> Shared<T> {
    pub(super) fn new(value: T) -> Self {
        Self { digest: mix(|hasher| value.hash(hasher)), value: Arc::new(value) }
    }

    pub(super) fn change<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = change(Arc::make_mut(&mut self.value));
        self.digest = mix(|hasher| self.value.hash(hasher));
        result
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.digest);
    }
}
