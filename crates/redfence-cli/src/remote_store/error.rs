//! A store's error in a response.

use std::error::Error;
use std::iter::successors;

use redfence::memory::{BackendId, StoreError};
use serde::{Deserialize, Serialize};

/// `copied` variants have only plain fields. The cause of the others is sent as text.
macro_rules! wire_error {
    (copied: $($copied:ident { $($field:ident: $type:ty),* }),*; with_source: $($sourced:ident),*) => {
        #[derive(Serialize, Deserialize)]
        pub(super) enum WireError {
            $($copied { $($field: $type),* },)*
            $($sourced { store: String, source: String },)*
            OtherBackend { stored: String, shown: String },
        }

        impl From<StoreError> for WireError {
            fn from(error: StoreError) -> Self {
                match error {
                    $(StoreError::$copied { $($field),* } => Self::$copied { $($field),* },)*
                    $(StoreError::$sourced { store, source } => Self::$sourced { store, source: text(&*source) },)*
                    StoreError::OtherBackend { stored, shown } => {
                        Self::OtherBackend { stored: stored.to_string(), shown: shown.to_string() }
                    }
                    other => Self::Refused { store: SERVER_NAME.to_owned(), source: text(&other) },
                }
            }
        }

        impl From<WireError> for StoreError {
            fn from(error: WireError) -> Self {
                match error {
                    $(WireError::$copied { $($field),* } => Self::$copied { $($field),* },)*
                    $(WireError::$sourced { store, source } => Self::$sourced { store, source: source.into() },)*
                    WireError::OtherBackend { stored, shown } => {
                        Self::OtherBackend { stored: BackendId::new(stored), shown: BackendId::new(shown) }
                    }
                }
            }
        }
    };
}

wire_error! {
    copied:
        Key { key: String },
        TooLarge { bytes: usize },
        Schema { store: String, found: i64, known: i64 },
        Dimension { stored: usize, given: usize },
        Embedding { numbers: usize },
        Unsupported { store: String, what: String },
        Invalid { problem: String },
        DataLoss { store: String, evidence: String },
        KeyLost { store: String, key: String };
    with_source: Unknown, Unavailable, Denied, Tls, Refused
}

/// The store's name in errors of the connection.
pub(super) const SERVER_NAME: &str = "the shared server";

fn text(error: &(dyn Error + 'static)) -> String {
    successors(Some(error), |&error| error.source()).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
