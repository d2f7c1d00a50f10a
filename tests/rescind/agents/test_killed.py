"""The worker of an agent dies by SIGKILL at each point of a run, and another one goes on."""

import asyncio
import os
import subprocess
import sys
import threading
import uuid
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

import pytest

from embedded.scripted_model import Held, Scripted, calls
from rescind.agents import AgentDone, RunAgent
from tests.rescind.agents.scenarios import make
from tests.rescind.agents.test_run_agent import FINISH, order
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_world import WORLDS, Behaviour, World
from tests.support.forked import kill_on_exit, start
from tests.system.model.remote_state import served

pytestmark = pytest.mark.trial


@dataclass
class Mortal:
    """A worker's process, started again whenever it dies."""

    queue: str
    environment: dict[str, str]
    deaths: int = 0
    _process: subprocess.Popen[str] | None = None

    async def live(self) -> None:
        """Live for ever."""
        while True:
            command = [sys.executable, "-m", "tests.rescind.agents.worker", self.queue]
            with kill_on_exit(start(command, self.environment)) as self._process:
                await asyncio.to_thread(self._process.wait)

    def die(self) -> None:
        """Die at once."""
        assert self._process is not None
        self.deaths += 1
        self._process.kill()


@dataclass
class Deadly(World):
    """A world in which some moments are the last of whoever calls."""

    moments: list[str] = field(default_factory=list[str])
    kill: Callable[[], None] = lambda: None

    def next(self, call: str) -> Behaviour:
        """See base class."""
        behaviour = super().next(call)
        self._at(f"before {call}")
        return behaviour

    def make(self, name: str, key: str) -> None:
        """See base class."""
        super().make(name, key)
        self._at(f"after make {name}")

    def take_away(self, name: str) -> None:
        """See base class."""
        super().take_away(name)
        self._at(f"after unmake {name}")

    def _at(self, moment: str) -> None:
        if moment in self.moments:
            self.moments.remove(moment)
            self.kill()


@pytest.fixture
async def worker(
    stack_environment: dict[str, str], ledger_dsn: str, task_queue: str, model: Scripted
) -> AsyncIterator[Mortal]:
    """A worker that has the model's key; the worlds outlive it."""
    with served() as worlds:
        around = {
            "PATH": os.environ["PATH"],
            "RESCIND_MODEL_WORLDS": worlds,
            "RESCIND_LEDGER_DSN": ledger_dsn,
        }
        mortal = Mortal(task_queue, stack_environment | around | model.environment())
        living = asyncio.create_task(mortal.live())
        yield mortal
        living.cancel()
        await asyncio.gather(living, return_exceptions=True)


def deadly(worker: Mortal, *moments: str) -> World:
    """A world of this test's own."""
    name = f"world-{uuid.uuid4()}"
    WORLDS[name] = world = Deadly(name=name, moments=list(moments), kill=worker.die)
    return world


async def test_on_the_way(worker: Mortal, model: Scripted, sagas: Sagas) -> None:
    """While the model thinks, before a call acts, and after it: each thing is made once, each answer asked for once."""
    world = deadly(worker, "before make c", "after make d")
    free = threading.Event()
    a, b, *more = (calls(make(world, name)) for name in "abcde")
    model.answers = [a, Held(b, free), b, *more, calls(FINISH)]
    handle = await sagas.start(RunAgent.run, order())
    await eventually(lambda: len(model.asked) == 2, within=180)
    worker.die()
    free.set()
    assert AgentDone.model_validate(await handle.result()).requests == 6
    assert (worker.deaths, len(model.asked)) == (3, 7)
    assert dict(world.makes) == dict.fromkeys("abcde", 1)


async def test_on_the_way_back(worker: Mortal, model: Scripted, sagas: Sagas) -> None:
    """While all is taken back: nothing is left, and the model is not asked again."""
    world = deadly(worker, "after unmake b")
    model.answers = [*(calls(make(world, name)) for name in "abc"), calls(("give_up", {"reason": "no d"}))]
    report = await sagas.report(await sagas.start(RunAgent.run, order()))
    assert (world.things, report.left) == ({}, [])
    assert (worker.deaths, len(model.asked)) == (1, 4)
