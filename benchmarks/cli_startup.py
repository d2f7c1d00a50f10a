"""Compare `rescind --help` with importing Typer and Rich: `python -m benchmarks.cli_startup`."""

import os
import statistics
import subprocess
import sys
import tempfile
import time

ROUNDS = 15
TARGET = 2
HELP = ("-m", "rescind", "--help")
# `import rich` loads almost nothing. `typer.rich_utils` imports the parts of Rich that print any Typer program's help.
BASELINE = ("-c", "import typer, typer.rich_utils")


def time_python(arguments: tuple[str, ...], bytecode_cache: str) -> float:
    """Run Python with cached bytecode, as after an installation, and return the elapsed seconds."""
    environment = os.environ | {"PYTHONPYCACHEPREFIX": bytecode_cache, "PYTHONDONTWRITEBYTECODE": ""}
    started = time.perf_counter()
    subprocess.run([sys.executable, *arguments], env=environment, stdout=subprocess.DEVNULL, check=True)
    return time.perf_counter() - started


def main() -> None:
    """Print the median ratio of alternating runs, after one round that fills the cache."""
    with tempfile.TemporaryDirectory(prefix="startup-") as cache:
        ratios = [time_python(HELP, cache) / time_python(BASELINE, cache) for _ in range(ROUNDS + 1)][1:]
    print(
        f"`rescind --help` takes {statistics.median(ratios):.1f} times as long as importing Typer and Rich "
        f"(target: at most {TARGET})."
    )


if __name__ == "__main__":
    main()
