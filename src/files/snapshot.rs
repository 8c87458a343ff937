//! One read of a file: its content, and the metadata that an update keeps.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{Access, OFlags};
use xattr::FileExt;

use super::acl::{self, Ownership};
use super::read_lease::ReadLease;

const MAX_BYTES: u64 = 256 << 20;

/// The attributes that a write in place would clear or recompute.
const DERIVED_ATTRIBUTES: [&str; 3] = ["security.capability", "security.evm", "security.ima"];

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Snapshot {
    pub(super) content: Vec<u8>,
    mode: u32,
    ownership: Ownership,
    attributes: BTreeMap<OsString, Vec<u8>>,
}

/// A process has the file open for writing, so its content may be incomplete.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct OpenForWriting;

/// `None` if the file does not exist.
pub(super) fn open_for_reading(path: &Path) -> io::Result<Option<File>> {
    // Opening a FIFO would wait for its writer.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    match File::options().read(true).custom_flags(flags.bits().cast_signed()).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

impl Snapshot {
    /// `None` if the file does not exist.
    pub(super) fn read(path: &Path) -> io::Result<Option<Self>> {
        open_for_reading(path)?.as_ref().map(Self::of).transpose()
    }

    /// Like [`read`](Self::read), but never in the middle of a save.
    pub(super) fn read_saved(path: &Path) -> io::Result<Result<Option<Self>, OpenForWriting>> {
        let Some(file) = open_for_reading(path)? else { return Ok(Ok(None)) };
        let Some(_lease) = ReadLease::take(&file) else { return Ok(Err(OpenForWriting)) };
        Ok(Ok(Some(Self::of(&file)?)))
    }

    fn of(mut file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file"));
        }
        if metadata.nlink() > 1 {
            let problem = "it has hard links, which an update would separate; use symbolic links";
            return Err(io::Error::new(ErrorKind::InvalidInput, problem));
        }
        if metadata.len() > MAX_BYTES {
            let problem =
                format!("it is larger than {} MiB, and an update holds it in memory", MAX_BYTES >> 20);
            return Err(io::Error::new(ErrorKind::InvalidInput, problem));
        }
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        Ok(Self {
            content,
            mode: metadata.mode() & 0o7777,
            ownership: ownership_of(&metadata),
            attributes: attributes_of(file),
        })
    }

    /// A rename needs only the right to write the directory, and would replace a protected file.
    pub(super) fn check_writable(&self, path: &Path) -> io::Result<()> {
        let is_denied = rustix::fs::access(path, Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS);
        match is_denied || Permissions::from_mode(self.mode).readonly() {
            true => Err(io::Error::new(ErrorKind::PermissionDenied, "it is read-only")),
            false => Ok(()),
        }
    }

    /// Gives `file` this mode, and as much of the other metadata as this user may set.
    pub(super) fn copy_metadata_to(&self, file: &File) -> io::Result<()> {
        let Ownership { owner, group } = self.ownership;
        let _ = fchown(file, Some(owner), Some(group)).or_else(|_| fchown(file, None, Some(group)));
        // A new file inherits an ACL from its directory.
        let _ = file.remove_xattr(acl::ATTRIBUTE);
        for (name, value) in &self.attributes {
            match file.set_xattr(name, value) {
                Err(error)
                    if !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported) =>
                {
                    return Err(error);
                }
                _ => {}
            }
        }
        file.set_permissions(Permissions::from_mode(self.mode))?;
        self.keep_access(file)
    }

    /// Only root can give a file away, so the previous owner and group may need entries in the ACL.
    fn keep_access(&self, file: &File) -> io::Result<()> {
        let new = ownership_of(&file.metadata()?);
        if new == self.ownership {
            return Ok(());
        }
        let old_acl = self.attributes.get(OsStr::new(acl::ATTRIBUTE)).map(Vec::as_slice);
        let new_acl = acl::after_transfer(self.mode, old_acl, self.ownership, new);
        if cfg!(target_os = "linux") && file.set_xattr(acl::ATTRIBUTE, &new_acl).is_ok() {
            return Ok(());
        }
        // Without an ACL, the owner is left with the rights of the group, or of all others.
        let has_group = new.group == self.ownership.group && old_acl.is_none();
        let rights = if has_group { self.mode >> 3 } else { self.mode };
        if new.owner == self.ownership.owner || (self.mode >> 6) & 0o6 & !rights == 0 {
            return Ok(());
        }
        let problem =
            "its owner would lose access, and no ACL can be set; share it through a group that may write";
        Err(io::Error::new(ErrorKind::PermissionDenied, problem))
    }
}

fn ownership_of(metadata: &Metadata) -> Ownership {
    Ownership { owner: metadata.uid(), group: metadata.gid() }
}

/// Empty on a file system without extended attributes.
fn attributes_of(file: &File) -> BTreeMap<OsString, Vec<u8>> {
    let names = file.list_xattr().into_iter().flatten();
    let kept = names.filter(|name| !DERIVED_ATTRIBUTES.iter().any(|derived| name == derived));
    kept.filter_map(|name| Some((name.clone(), file.get_xattr(name).ok()??))).collect()
}
