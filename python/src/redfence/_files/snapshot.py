"""One read of a file: its content, and the metadata that an update keeps."""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import suppress
from dataclasses import dataclass

from . import acl
from .acl import Ownership
from .read_lease import read_lease

MAX_BYTES = 256 << 20

# The attributes that a write in place would clear or recompute.
DERIVED_ATTRIBUTES = {"security.capability", "security.evm", "security.ima"}


@dataclass(frozen=True)
class Snapshot:
    """Two are equal if nobody has changed the file between them."""

    content: bytes
    mode: int
    ownership: Ownership
    attributes: dict[str, bytes]

    def check_writable(self, path: str) -> None:
        """A rename needs only the right to write the directory, and would replace a protected file."""
        if not self.mode & 0o222 or (not os.access(path, os.W_OK) and os.path.exists(path)):
            raise PermissionError(errno.EACCES, "it is read-only")

    def copy_metadata_to(self, descriptor: int) -> None:
        """Sets this mode, and as much of the other metadata as this user may set."""
        for owner in (self.ownership.owner, -1):
            with suppress(OSError):
                os.fchown(descriptor, owner, self.ownership.group)
                break
        if sys.platform == "linux":
            # A new file inherits an ACL from its directory.
            with suppress(OSError):
                os.removexattr(descriptor, acl.ATTRIBUTE)
            for name, value in self.attributes.items():
                try:
                    os.setxattr(descriptor, name, value)
                except OSError as error:
                    if error.errno not in (errno.EACCES, errno.EPERM, errno.ENOTSUP):
                        raise
        os.fchmod(descriptor, self.mode)
        self._keep_access(descriptor)

    def _keep_access(self, descriptor: int) -> None:
        """Only root can give a file away, so the previous owner and group may need entries in the ACL."""
        new = _ownership_of(os.fstat(descriptor))
        if new == self.ownership:
            return
        old_acl = self.attributes.get(acl.ATTRIBUTE)
        if sys.platform == "linux":
            new_acl = acl.after_transfer(self.mode, old_acl, self.ownership, new)
            with suppress(OSError):
                os.setxattr(descriptor, acl.ATTRIBUTE, new_acl)
                return
        # Without an ACL, the owner is left with the rights of the group, or of all others.
        has_group = new.group == self.ownership.group and old_acl is None
        rights = self.mode >> 3 if has_group else self.mode
        if new.owner != self.ownership.owner and self.mode >> 6 & 0o6 & ~rights:
            problem = "its owner would lose access, and no ACL can be set; share it through a group that may write"
            raise PermissionError(errno.EACCES, problem)


def open_for_reading(path: str) -> int | None:
    """`None` if the file does not exist."""
    try:
        # Opening a FIFO would wait for its writer.
        return os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError:
        return None


def read(path: str) -> Snapshot | None:
    """`None` if the file does not exist. Raises `OpenForWriting` in the middle of a save."""
    descriptor = open_for_reading(path)
    if descriptor is None:
        return None
    try:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise OSError(errno.EINVAL, "it is not a regular file")
        if status.st_nlink > 1:
            raise OSError(errno.EINVAL, "it has hard links, which an update would separate; use symbolic links")
        if status.st_size > MAX_BYTES:
            raise OSError(errno.EINVAL, f"it is larger than {MAX_BYTES >> 20} MiB, and an update holds it in memory")
        with read_lease(descriptor), open(descriptor, "rb", closefd=False) as file:
            content = file.read()
        return Snapshot(content, stat.S_IMODE(status.st_mode), _ownership_of(status), _attributes_of(descriptor))
    finally:
        os.close(descriptor)


def _ownership_of(status: os.stat_result) -> Ownership:
    return Ownership(status.st_uid, status.st_gid)


def _attributes_of(descriptor: int) -> dict[str, bytes]:
    """Python has no calls for them on other systems."""
    attributes = {}
    if sys.platform == "linux":
        with suppress(OSError):
            for name in set(os.listxattr(descriptor)) - DERIVED_ATTRIBUTES:
                with suppress(OSError):
                    attributes[name] = os.getxattr(descriptor, name)
    return attributes
