"""The production soak, which exists only with RESCIND_SOAK=1, and tests that its judges can fail.

RESCIND_SOAK_MINUTES and RESCIND_SOAK_RATE, in sagas per second, set its size. The logs are in the test's `tmp_path`.
"""

import os
import sys
import tempfile
from pathlib import Path

import pytest
from temporalio.client import Client
from temporalio.contrib.pydantic import pydantic_data_converter

from rescind_dev import DevServers
from tests.support.postgres_cluster import run_replicated_ledger
from tests.system.soak import memory
from tests.system.soak.deployment import STALL_SECONDS, Soak
from tests.system.soak.provider import INITIAL, Message, Provider

SECONDS = 60 * float(os.environ.get("RESCIND_SOAK_MINUTES") or 30)
RATE = float(os.environ.get("RESCIND_SOAK_RATE") or 1)

if os.environ.get("RESCIND_SOAK"):  # not a skip, which CI counts as a failure

    @pytest.mark.timeout(SECONDS + 4 * STALL_SECONDS)
    async def test_soak_has_no_violation(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
        with (
            tempfile.TemporaryDirectory(prefix="soak-") as folder,
            DevServers(folder, ui_port=0) as servers,
            run_replicated_ledger(synchronous=True) as ledger,
        ):
            address = servers.description.services["temporal"].address
            soak = Soak(
                await Client.connect(address, data_converter=pydantic_data_converter), ledger, tmp_path
            )
            await soak.run(SECONDS, RATE, int(os.environ.get("RESCIND_SEED") or 1))
        lines = [
            f"\n{dict(soak.counts)}; the slowest saga took {soak.slowest_seconds:.0f} s; logs in {tmp_path}",
            *map(str, memory.summarize_sixths(soak.samples)),
            *([] if memory.is_long_enough(SECONDS) else ["The run is too short to judge memory."]),
        ]
        with capsys.disabled():
            sys.stdout.write("\n".join(lines) + "\n")
        assert soak.violations == []
        events = {"COMPLETED", "SagaUndone", "TERMINATED", "CANCELED", "kills", "restarts", "switchovers"}
        assert events <= soak.counts.keys()


def list_kinds(violations: list[str]) -> list[str]:
    return [violation.partition(":")[0] for violation in violations]


@pytest.mark.parametrize(
    ("calls", "committed_steps", "expected"),
    [
        ("apply 0, apply 1", 2, []),
        ("apply 0, apply 1, undo 1, undo 1, undo 0", 0, []),
        ("apply 0, apply 0, undo 0", 1, ["duplicate effect"]),
        ("apply 0, apply 1, undo 1", 0, ["wrong result"]),
        ("apply 0, apply 1, undo 1", 2, ["wrong result"]),
        ("apply 0, apply 1, undo 0, undo 1", 0, ["wrong order"]),
    ],
)
def test_judge_finds_each_violation_of_a_saga(calls: str, committed_steps: int, expected: list[str]) -> None:
    provider = Provider()
    for action, step in map(str.split, calls.split(",")):
        provider.handle(Message(action=action, pid=0, saga="a", step=int(step)))
    assert list_kinds(provider.judge_saga("a", committed_steps)) == expected


@pytest.mark.parametrize(("overlaps", "expected"), [(False, []), (True, ["broken lock", "lost work"])])
def test_judge_finds_an_undo_that_overwrote_a_committed_saga(overlaps: bool, expected: list[str]) -> None:
    provider = Provider()
    second = ("apply", "b", "b")
    undo = ("undo", "a", INITIAL)
    for action, saga, value in [("apply", "a", "a"), *([second, undo] if overlaps else [undo, second])]:
        before = provider.accounts["x"]
        provider.handle(Message(action=action, pid=0, saga=saga, account="x", value=value, before=before))
    assert list_kinds(provider.judge_accounts({"a": False, "b": True})) == expected


@pytest.mark.parametrize("leak", ["nothing", "objects", "bytes"])
def test_memory_check_allows_a_warm_up_and_finds_a_leak(leak: str) -> None:
    """Half an hour of samples, with a leak of 30 objects or 60 kB in each."""
    samples = [
        memory.Sample(
            1000 * min(n, 100) + 30 * n * (leak == "objects"), 500 * min(n, 100) + 60 * n * (leak == "bytes")
        )
        for n in range(1800 // memory.SAMPLE_SECONDS)
    ]
    parsed = memory.parse_samples("\n".join(map(str, samples)))
    assert list_kinds(memory.judge_memory(parsed)) == ([] if leak == "nothing" else ["memory growth"])
