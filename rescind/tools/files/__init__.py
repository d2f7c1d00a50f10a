"""Tool for files in the worker's file system."""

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
