"""Tool for files in the worker's file system.

`files.write` marks its file with the extended attribute `user.rescind.key` before renaming it into place. Content
cannot prove ownership, marker files would outlive the commit, and inode numbers differ between attempts. On macOS the
tool uses the `xattr` package. A retry or the undo removes the temporary file of an interrupted attempt.

A step's system is the folder's inode and file system, wherever a worker mounts it. A copy, such as a restored backup,
is another system. XFS, NFS and macOS give no lasting file system ID, so the top directories of two such volumes can
look alike; use a subdirectory.

Machines that were cloned from one image give their folders the same name, so the tool also records the host's name and
boot ID. Any worker restores a file that the step wrote. If a worker with another host name or boot ID finds the file in
its previous state, the undo is `unverified` and a lookup is inconclusive.

The tool follows no symbolic links and replaces no file over 256 KiB. On macOS it does not preserve ACLs.

The file system must have extended attributes, as ext4, XFS and APFS do. Another program's simultaneous write can be
lost.
"""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.files.write import (
        WRITE_FILE,
        FileBefore,
        WriteFile,
        WrittenFile,
        find_file,
        put_file_back,
        write_file,
    )

__all__ = ["WRITE_FILE", "FileBefore", "WriteFile", "WrittenFile", "find_file", "put_file_back", "write_file"]
