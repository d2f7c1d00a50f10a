"""Runs a program and stops it when the process that requested it exits.

Usage: `_watchdog.py SIGNAL ACCOUNT PROGRAM ARGUMENT...`. The parent holds the write end of stdin. When stdin closes,
the program receives SIGNAL, and SIGKILL ten seconds later. The only line on stdout is the program's PID. This script
imports only the standard library, so that it starts quickly and runs with `python -I -S`.
"""

import ctypes
import os
import pwd
import select
import signal
import subprocess
import sys
from types import FrameType

KILL_AFTER_SECONDS = 10.0  # between the stop signal and SIGKILL
SET_PARENT_DEATH_SIGNAL = 1  # PR_SET_PDEATHSIG in <linux/prctl.h>
KEEP_CAPABILITIES = 8  # PR_SET_KEEPCAPS
SECURE_BITS = 28  # PR_SET_SECUREBITS
NO_SETUID_FIXUP = 4  # SECBIT_NO_SETUID_FIXUP
AMBIENT_CAPABILITY = 47  # PR_CAP_AMBIENT
RAISE_AMBIENT = 2  # PR_CAP_AMBIENT_RAISE
FILE_ACCESS_CAPABILITIES = (2, 1)  # CAP_DAC_READ_SEARCH, CAP_DAC_OVERRIDE; the weaker first
CAPABILITY_VERSION = 0x20080522


def is_linux() -> bool:
    """Return True on Linux. This is a function so that type checkers check both branches of its callers."""
    return sys.platform.startswith("linux")


def drop_root_to_user(account: str) -> None:
    """Switch from root to `account`, keeping on Linux one capability that gives access to root's directories.

    PostgreSQL does not run as root, but its files may be under a private directory such as /root. It calls
    access(2), which ignores a non-root user's capabilities unless SECBIT_NO_SETUID_FIXUP is set. With that bit,
    setuid() drops no capabilities, so they are dropped explicitly.
    """
    entry = pwd.getpwnam(account)
    libc = ctypes.CDLL(None, use_errno=True)
    if is_linux():
        libc.prctl(KEEP_CAPABILITIES, 1, 0, 0, 0)
        libc.prctl(SECURE_BITS, NO_SETUID_FIXUP, 0, 0, 0)
    os.setgroups([])
    os.setgid(entry.pw_gid)
    os.setuid(entry.pw_uid)
    if is_linux():
        keep_file_access_capability(libc)


def keep_file_access_capability(libc: ctypes.CDLL) -> None:
    """Drop all capabilities except the first available one of FILE_ACCESS_CAPABILITIES, which survives exec."""
    for capability in (*FILE_ACCESS_CAPABILITIES, None):
        bit = 0 if capability is None else 1 << capability
        header = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0)
        sets = (ctypes.c_uint32 * 6)(bit, bit, bit, 0, 0, 0)
        if libc.capset(header, sets) == 0:
            if capability is not None:
                libc.prctl(AMBIENT_CAPABILITY, RAISE_AMBIENT, capability, 0, 0)
            return


def start_program(program: list[str], stop_signal: signal.Signals, account: str) -> subprocess.Popen[bytes]:
    """Start the program. On Linux the kernel stops it if the watchdog is killed."""
    watchdog_pid = os.getpid()

    def prepare() -> None:
        if account:
            drop_root_to_user(account)
        if is_linux():
            # setuid() clears this setting, so it comes second.
            ctypes.CDLL(None).prctl(SET_PARENT_DEATH_SIGNAL, int(stop_signal), 0, 0, 0)
            if os.getppid() != watchdog_pid:
                os._exit(1)

    return subprocess.Popen(  # noqa: S603 - the parent process chooses the program
        program,
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        preexec_fn=prepare,  # noqa: PLW1509 - this process has one thread
    )


def main() -> int:
    """Return the program's exit code, or 128 + N if signal N killed it."""
    wakeup_read, wakeup_write = os.pipe()
    os.set_blocking(wakeup_write, False)
    signal.set_wakeup_fd(wakeup_write, warn_on_full_buffer=False)
    received: list[int] = []

    def record_signal(number: int, _frame: FrameType | None) -> None:
        received.append(number)

    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, record_signal)
    stop_signal = signal.Signals[sys.argv[1]]
    child = start_program(sys.argv[3:], stop_signal, sys.argv[2])
    os.write(1, f"{child.pid}\n".encode())
    os.close(1)
    while child.poll() is None:
        readable, _, _ = select.select([0, wakeup_read], [], [])
        if wakeup_read in readable:
            os.read(wakeup_read, 64)
        if 0 in readable or set(received) - {signal.SIGCHLD}:
            child.send_signal(stop_signal)
            try:
                child.wait(KILL_AFTER_SECONDS)
            except subprocess.TimeoutExpired:
                child.kill()
    code = child.wait()
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
