"""Lets a test change the environment while a thread of Temporal's SDK reads it.

Before 2.41, glibc's `setenv` frees the array that `getenv` may be reading in another thread, which crashes the process.
These replacements give `environ` a new array for each change, and keep the earlier ones.
"""

import ctypes
import os
import platform
from collections import deque

_entries: dict[bytes, bytes] = {}
_strings: dict[bytes, bytes] = {}
"""Every entry that ever existed, because the caller of `getenv` may keep its result."""
_arrays = deque[ctypes.Array](maxlen=2000)


def _publish() -> None:
    _arrays.append((ctypes.c_char_p * (len(_entries) + 1))(*_entries.values()))
    ctypes.c_void_p.in_dll(ctypes.pythonapi, "environ").value = ctypes.addressof(_arrays[-1])


def _putenv(name: str | bytes, value: str | bytes) -> None:
    entry = os.fsencode(name) + b"=" + os.fsencode(value)
    _entries[os.fsencode(name)] = _strings.setdefault(entry, entry)
    _publish()


def _unsetenv(name: str | bytes) -> None:
    _entries.pop(os.fsencode(name), None)
    _publish()


def pytest_configure() -> None:
    if platform.libc_ver()[0] == "glibc":
        os.putenv, os.unsetenv = _putenv, _unsetenv
        for name, value in os.environb.items():
            _putenv(name, value)


def pytest_unconfigure() -> None:
    """The arrays are freed with this module, but the process may read its environment until it has exited."""
    if _arrays:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object((_arrays, _strings)))
