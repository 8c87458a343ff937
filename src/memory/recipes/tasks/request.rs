//! The calls that change a queue, and their outcomes.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::record::{ClaimAction, Index};

/// The arguments of a call. Receipts store a digest of this JSON.
#[derive(Serialize)]
pub(super) enum Request<'a> {
    Add {
        task: &'a str,
        max_attempts: Option<NonZeroU32>,
        // Omitted if zero, so that the digest matches that of 0.3.0.
        #[serde(skip_serializing_if = "Duration::is_zero")]
        delay: Duration,
    },
    Claim {
        holder: &'a str,
        lease: Duration,
        #[serde(skip)]
        respects_backoff: bool,
    },
    Step {
        task: &'a str,
        number: u32,
        step: ClaimAction,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<&'a str>,
    },
    Cancel {
        task: &'a str,
    },
    Retry {
        task: &'a str,
    },
    Purge {
        index: Index,
        age: Duration,
    },
}

impl Request<'_> {
    /// Whether it can make a task free, now or after a delay.
    pub(super) const fn may_free_task(&self) -> bool {
        match self {
            Self::Add { .. } | Self::Retry { .. } => true,
            Self::Step { step, .. } => {
                !matches!(step, ClaimAction::Complete | ClaimAction::Extend(_) | ClaimAction::Resume { .. })
            }
            Self::Claim { .. } | Self::Cancel { .. } | Self::Purge { .. } => false,
        }
    }

    /// The task that the request names.
    pub(super) const fn task(&self) -> Option<&str> {
        match *self {
            Self::Add { task, .. } | Self::Step { task, .. } => Some(task),
            Self::Cancel { task } | Self::Retry { task } => Some(task),
            Self::Claim { .. } | Self::Purge { .. } => None,
        }
    }
}

/// The result of a call. Receipts store this JSON.
#[derive(PartialEq, Default, Serialize, Deserialize)]
pub(super) enum Outcome {
    #[default]
    Unchanged,
    Done,
    /// The receipt holds no payload. A reader that expects one there does not know this name, and so fails instead
    /// of returning an empty payload.
    #[serde(rename = "ClaimedByReference")]
    Claimed {
        task: String,
        number: u32,
        attempt: Option<u32>,
    },
    /// In the receipts of 0.8.0 and earlier, which hold the payload.
    #[serde(rename = "Claimed")]
    ClaimedWithPayload {
        task: String,
        number: u32,
        /// Absent from the receipts of 0.6.0 and earlier.
        #[serde(default)]
        attempt: Option<u32>,
    },
    Purged {
        purged: usize,
        more: bool,
    },
}
