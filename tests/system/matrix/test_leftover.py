"""The comparison is shown to be able to fail: one thing left by hand, through the provider's own client."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import httpx
import psycopg
import pytest

from embedded.world import snapshot
from tests.support.faults.servers import AWS
from tests.system.matrix.cells import Cell, Step, Trouble
from tests.system.matrix.resources import Places, places_of
from tests.system.matrix.run import judge_all, run_cells


def _branch(places: Places, cell: Cell) -> None:
    repository = places.repositories[cell.name]
    subprocess.run(["git", "-C", repository, "update-ref", "refs/heads/left", "refs/heads/main"], check=True)


def _bucket(places: Places, cell: Cell) -> None:
    s3 = AWS.client("s3", endpoint_url=places.stack["RESCIND_S3_ENDPOINT"])
    s3.create_bucket(Bucket=f"left-{cell.name}")


def _column(places: Places, cell: Cell) -> None:
    with psycopg.connect(places.databases[cell.name][1]) as connection:
        connection.execute("CREATE TABLE left_over ()")


def _service(places: Places, cell: Cell) -> None:
    ecs = AWS.client("ecs", endpoint_url=places.stack["RESCIND_ECS_ENDPOINT"])
    image = {"name": "web", "image": "web:1", "memory": 16}
    ecs.register_task_definition(family=f"left-{cell.name}", containerDefinitions=[image])  # type: ignore[list-item]


def _message(places: Places, cell: Cell) -> None:
    httpx.post(places.hooks[cell.name], json={"text": "left"}, trust_env=False).raise_for_status()


LEFT: dict[Step, Callable[[Places, Cell], None]] = {
    Step.BRANCH: _branch,
    Step.BUCKET: _bucket,
    Step.SCHEMA: _column,
    Step.SERVICE: _service,
    Step.NOTIFICATION: _message,
}


@pytest.mark.soak
async def test_one_leftover_is_seen(stack_environment: dict[str, str], tmp_path: Path) -> None:
    """An undone saga beside which one thing was left is judged a false clean, whatever the thing is."""
    refused = [Cell(Step.BRANCH, Trouble.REFUSED, run=f"left{step}") for step in LEFT]
    reference = Cell(Step.SERVICE, Trouble.NONE, run="left")
    places = places_of([*refused, reference], stack_environment, tmp_path, None)
    before = snapshot(places.environment)
    ended = await run_cells([*refused, reference], places)
    clean = judge_all(ended, before, snapshot(places.environment))
    for (_, leave), cell in zip(LEFT.items(), refused, strict=True):
        leave(places, cell)
    spoilt = judge_all(ended, before, snapshot(places.environment))
    assert [verdict.problems for verdict in clean.verdicts] == [()] * len(ended)
    assert [verdict.world for verdict in spoilt.verdicts] == [f"left: {step}" for step in LEFT] + ["as after"]
    assert spoilt.false_clean == len(LEFT)
    assert all(verdict.problems for verdict in spoilt.verdicts[:-1])
