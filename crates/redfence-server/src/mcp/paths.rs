//! One lock name for all spellings of a file.

use std::path::{Component, MAIN_SEPARATOR, Path, PathBuf};

/// More links than this in one path are taken for a cycle.
const MAX_LINKS: u32 = 40;

/// The path relative to `project`, or the absolute path of a file outside it. Links are resolved, and the
/// file need not exist. A URL stays as it is. Python's `path_name` must give the same result.
pub(super) fn lock_name(project: &Path, name: &str) -> String {
    if name.is_empty() || name.contains("://") {
        return name.to_owned();
    }
    let mut path = project.to_owned();
    resolve(&mut path, Path::new(name), &mut 0);
    let name = path.strip_prefix(project).unwrap_or(&path).to_string_lossy().replace(MAIN_SEPARATOR, "/");
    if name.is_empty() { ".".to_owned() } else { name }
}

/// Like [`lock_name`], for a prefix of lock names.
pub(super) fn lock_prefix(project: &Path, prefix: &str) -> String {
    if prefix.contains("://") {
        return prefix.to_owned();
    }
    let Some(end) = prefix.rfind('/') else { return prefix.to_owned() };
    let (directory, rest) = prefix.split_at(end + 1);
    match lock_name(project, directory).as_str() {
        _ if Path::new(prefix) == project => String::new(),
        "." => rest.to_owned(),
        directory => format!("{}/{rest}", directory.trim_end_matches('/')),
    }
}

/// The canonical path of the file to which this one leads. It does not open the file.
pub(super) fn existing_file(path: &Path) -> Option<PathBuf> {
    path.canonicalize().ok().filter(|path| path.is_file())
}

fn resolve(path: &mut PathBuf, rest: &Path, links: &mut u32) {
    for part in rest.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => drop(path.pop()),
            part => path.push(part),
        }
        if let Ok(target) = path.read_link()
            && *links < MAX_LINKS
        {
            *links += 1;
            path.pop();
            resolve(path, &target, links);
        }
    }
}
