//! Turns the classification of an error into a [`StoreError`].

use std::error::Error;

use crate::memory::StoreError;
pub(in crate::memory) use crate::net::fault::{ErrorClass, with_causes};

impl ErrorClass {
    pub(in crate::memory) fn into_store_error(
        self,
        store: &str,
        source: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> StoreError {
        let store = store.to_owned();
        let source = source.into();
        match self {
            Self::Transient => StoreError::Unavailable { store, source },
            Self::Permanent => StoreError::Refused { store, source },
            Self::Denied => StoreError::Denied { store, source },
            Self::Tls => StoreError::Tls { store, source },
        }
    }
}
