"""The process that `record_before.py` starts on a release: `MODULE NAME ROLE [FILE]`.

The role `record` writes the scenario's history to the file. The others serve until standard input is closed.
"""

import asyncio
import importlib
import json
import os
import sys
from pathlib import Path

import rescind
from rescind.ledger import install
from tests.compat.patches.before.stage import READY, Stage

_WORKER_OPTIONS = {
    "activities": {"workflows": []},
    "workflows": {"no_remote_activities": True, "max_cached_workflows": 0},
}


async def _fetch_history(stage: Stage) -> str:
    async with asyncio.timeout(60):
        history = await (await stage.run()).fetch_history()
    return json.dumps(history.to_json_dict(), sort_keys=True)


async def _serve(stage: Stage, role: str) -> None:
    async with stage.run_worker(operations=False, **_WORKER_OPTIONS[role]):
        print(READY, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.to_thread(sys.stdin.read)


def main(module: str, name: str, role: str, file: str = "") -> None:
    release = os.environ["PYTHONPATH"].partition(os.pathsep)[0]
    assert Path(rescind.__file__).is_relative_to(release), f"imported {rescind.__file__} instead of {release}"
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    stage = Stage(importlib.import_module(module), name)
    if role == "record":
        Path(file).write_text(asyncio.run(_fetch_history(stage)))
    else:
        asyncio.run(_serve(stage, role))


if __name__ == "__main__":
    main(*sys.argv[1:])
    os._exit(0)  # the SDK sometimes crashes while the interpreter exits
