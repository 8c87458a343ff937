//! One lock name for all spellings of a file.

use std::path::{Component, MAIN_SEPARATOR, Path};

/// The path relative to `project`, or the absolute path of a file outside it. Links are resolved, and the file need
/// not exist. A URL stays as it is. Python's `path_name` must agree.
pub(super) fn lock_name(project: &Path, name: &str) -> String {
    if name.is_empty() || name.contains("://") {
        return name.to_owned();
    }
    let mut path = project.to_owned();
    for part in Path::new(name).components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => drop(path.pop()),
            part => path.push(part),
        }
        path = path.canonicalize().unwrap_or(path);
    }
    let name = path.strip_prefix(project).unwrap_or(&path).to_string_lossy().replace(MAIN_SEPARATOR, "/");
    if name.is_empty() { ".".to_owned() } else { name }
}
