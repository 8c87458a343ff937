//! The pages of the manual, for tests that check all of them.

use std::path::{Path, PathBuf};

use walkdir::WalkDir;

/// Every Markdown file in `folder` and below it.
pub fn pages_below(folder: &Path) -> Vec<PathBuf> {
    let entries = WalkDir::new(folder).sort_by_file_name().into_iter();
    let paths = entries.map(|entry| entry.expect("the folder can be read").into_path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
}
