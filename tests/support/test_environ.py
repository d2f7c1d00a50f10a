"""The tests' own `putenv` and `unsetenv`."""

import ctypes
import subprocess


def read_in_c_and_in_a_child(name):
    getenv = ctypes.CDLL(None).getenv
    getenv.restype = ctypes.c_char_p
    return getenv(name.encode()), subprocess.run(["printenv", name], capture_output=True, check=False).stdout


def test_change_reaches_c_code_and_child_processes(monkeypatch):
    for value in ("one", "two"):
        monkeypatch.setenv("RESCIND_TEST_VARIABLE", value)
        assert read_in_c_and_in_a_child("RESCIND_TEST_VARIABLE") == (value.encode(), f"{value}\n".encode())
    monkeypatch.delenv("RESCIND_TEST_VARIABLE")
    assert read_in_c_and_in_a_child("RESCIND_TEST_VARIABLE") == (None, b"")
