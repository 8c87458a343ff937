//! The steps in which a store lists its removed keys.

/// How many keys one step of a scan examines.
pub(in crate::memory) const SCAN_SIZE: usize = 1000;

/// One step of a scan.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct RemovedKeys {
    /// Each key with its version. The list can be empty before the end.
    pub keys: Vec<(String, u64)>,
    /// Where the next step begins; `None` at the end.
    pub cursor: Option<String>,
}

impl RemovedKeys {
    /// Takes the next [`SCAN_SIZE`] keys in order, each with its version and whether it is removed.
    pub(in crate::memory) fn among(rows: Vec<(String, u64, bool)>) -> Self {
        let cursor = if rows.len() == SCAN_SIZE { rows.last().map(|(key, ..)| key.clone()) } else { None };
        let removed = rows.into_iter().filter(|(.., is_removed)| *is_removed);
        Self { keys: removed.map(|(key, version, _)| (key, version)).collect(), cursor }
    }
}
