"""Installs one conda package: `_conda_installer.py CHANNEL SPEC PREFIX DOWNLOADS`.

Progress goes to stderr, and the reason for a failure to stdout. This is a separate process so that the caller can
interrupt it, can have a running event loop, and is not left with rattler's native threads.
"""

import asyncio
import os
import signal
import sys
import urllib.request
from pathlib import Path

from rattler import Channel, Gateway, VirtualPackage, install, solve

RESPONSE_TIMEOUT_SECONDS = 10
INSTALL_TIMEOUT_SECONDS = 900


def fail_if_channel_times_out(channel: Channel) -> None:
    """Fail quickly if the channel is silent, as behind a firewall that drops packets."""
    url = f"{channel.base_url.rstrip('/')}/noarch/repodata.json"
    try:
        request = urllib.request.Request(url, method="HEAD")  # noqa: S310 - the user chooses the mirror
        urllib.request.urlopen(request, timeout=RESPONSE_TIMEOUT_SECONDS).close()  # noqa: S310 - as above
    except Exception as error:
        # Other errors are left to rattler, which handles certificates and credentials differently.
        if isinstance(getattr(error, "reason", error), TimeoutError):
            raise TimeoutError(f"the channel did not respond within {RESPONSE_TIMEOUT_SECONDS} s") from error


async def solve_and_install(channel: Channel, spec: str, prefix: Path, downloads: Path) -> None:
    """Install the newest version that matches `spec`, with its dependencies."""
    fail_if_channel_times_out(channel)
    gateway = Gateway(downloads / "index")
    records = await solve([channel], [spec], gateway, virtual_packages=VirtualPackage.detect())
    megabytes = sum(record.size or 0 for record in records) / 1e6
    sys.stderr.write(f"Downloading {megabytes:.0f} MB\n")
    await install(
        records, prefix, cache_dir=downloads / "packages", execute_link_scripts=False, show_progress=True
    )


def main() -> int:
    """Run the installation and return the exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback on Ctrl-C
    channel, spec, prefix, downloads = sys.argv[1:]
    try:
        installation = solve_and_install(Channel(channel), spec, Path(prefix), Path(downloads))
        asyncio.run(asyncio.wait_for(installation, INSTALL_TIMEOUT_SECONDS))
    except Exception as error:  # noqa: BLE001 - rattler's errors have no common base class
        os.write(1, (" ".join(str(error).split()).rstrip(".") or type(error).__name__).encode())
        return 1
    return 0


if __name__ == "__main__":
    os._exit(main())  # skips interpreter shutdown, during which rattler's threads may still be running
