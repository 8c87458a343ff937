//! The parent-child relation of processes, from Linux's `/proc`.

use std::fs;
use std::path::Path;

/// The first fields of `/proc/PID/stat`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Process {
    pub(super) id: i32,
    pub(super) name: String,
    parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
}

impl Process {
    fn read(id: &str) -> Option<Self> {
        Self::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{id}/stat")).ok()?))
    }

    fn parse(stat: &str) -> Option<Self> {
        let (id, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let mut fields = rest.split(' ').skip(1);
        let mut number = || fields.next()?.parse().ok();
        let parent = number()?;
        let group = number()?;
        let session = number()?;
        Some(Self { id: id.parse().ok()?, name: name.to_owned(), parent, group, session })
    }
}

/// A way to find the children of a process. Results may miss a process that is just being created or
/// reparented.
pub(super) enum ProcessTable {
    /// The kernel lists the children of each thread, so the cost does not grow with the machine.
    Indexed,
    /// All processes, on kernels without `CONFIG_PROC_CHILDREN`.
    Scanned(Vec<Process>),
}

impl ProcessTable {
    /// `None` without `/proc`, or if it belongs to another PID namespace, whose IDs name other processes.
    pub(super) fn open() -> Option<Self> {
        let own = std::process::id().to_string();
        if !cfg!(target_os = "linux") || fs::read_link("/proc/self").ok()? != Path::new(&own) {
            return None;
        }
        Some(if Path::new("/proc/thread-self/children").exists() { Self::Indexed } else { Self::scan() })
    }

    fn scan() -> Self {
        let ids = entries("/proc").filter_map(|entry| entry.file_name().into_string().ok());
        Self::Scanned(
            ids.filter(|id| id.parse::<u32>().is_ok()).filter_map(|id| Process::read(&id)).collect(),
        )
    }

    pub(super) fn children(&self, parent: i32) -> Vec<Process> {
        let is_child = |process: &Process| process.parent == parent;
        match self {
            Self::Scanned(all) => all.iter().filter(|process| is_child(process)).cloned().collect(),
            Self::Indexed => {
                let ids: String = entries(&format!("/proc/{parent}/task"))
                    .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
                    .collect();
                ids.split_whitespace().filter_map(Process::read).filter(is_child).collect()
            }
        }
    }
}

fn entries(directory: &str) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_look_like_other_fields() {
        let expected = Process { id: 7, name: "a) S 1 (b".to_owned(), parent: 4, group: 5, session: 6 };
        assert_eq!(Process::parse("7 (a) S 1 (b) R 4 5 6 0 -1"), Some(expected));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn both_tables_find_this_process_under_its_parent_only() {
        let own = Process::read("self").unwrap();
        for table in [ProcessTable::open().unwrap(), ProcessTable::scan()] {
            assert!(table.children(own.parent).contains(&own));
            assert!(!table.children(own.id).contains(&own));
        }
    }
}
