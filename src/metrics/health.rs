//! The results of health checks.

use super::table;

pub(crate) fn locks_checked(backend: &'static str, is_available: bool) {
    table::LOCKS_AVAILABLE.set(is_available.into(), &[backend], None);
}

#[cfg(feature = "memory")]
pub(crate) fn store_checked(is_available: bool, unfinished_imports: Option<usize>) {
    table::STORE_AVAILABLE.set(is_available.into(), &[], None);
    if let Some(unfinished_imports) = unfinished_imports {
        table::UNFINISHED_IMPORTS.set(unfinished_imports as f64, &[], None);
    }
}
