"""The evidence that an effect is new, although it has an earlier one's name. `rules/undo.txt` has whole undos."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from temporalio import activity

from rescind import Unknown, undoable
from rescind._core.adapters._lookup import Baseline, dump_baseline
from rescind._core.ledger._step_row import StepRow
from rescind._core.protocol._evidence import Finding
from rescind._core.worker.lookup._lookup import Sighting
from rescind._core.worker.lookup._reused_names import _adds_only_id, describe_new_name, list_replaced_steps
from rescind._core.worker.runtime._tool_values import read_receipt, to_stored_step
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

ABSENT = Baseline(lookup="absent", is_keyed=False)
FOUND = Baseline(lookup="found", is_keyed=False)
ARN = "arn:aws:s3:::logs"


@activity.defn
async def create_bucket(name: str, region: str) -> Any:
    """Only its signature is used."""


def declare(**options: Any) -> Any:
    functions = {"undo": lambda name: name, "lookup": lambda name: name}
    return undoable(
        create_bucket,
        max_provider_delay=timedelta(seconds=60),
        idempotent=False,
        lookup_by_key=False,
        creates=True,
        **functions,
        **options,
    )


def by_argument(args: Any, _: Any) -> str:
    return args.name


def by_result(_: Any, result: Any) -> Any:
    return result


def record(value: Any = None, region: str = "eu", version: int = 1) -> Any:
    """Return the row of a step that created the bucket `logs`."""
    request = {"name": "logs", "region": region}
    return StepRow(state="applied", version=version, request=request, result={"value": value}, before=None)


def describe(tool: Any, value: Any, baseline: Baseline | None = ABSENT) -> Any:
    receipt = read_receipt(tool, to_stored_step("own/run/create", record(value)))
    return describe_new_name(tool, receipt, baseline and dump_baseline(baseline))


@pytest.mark.parametrize(
    "baseline",
    [
        pytest.param(None, id="it did not run"),
        pytest.param(FOUND, id="it found the bucket"),
        pytest.param(Baseline(lookup="empty", is_keyed=False), id="it returned False"),
        pytest.param(Baseline(lookup="unavailable", is_keyed=False), id="it could not tell"),
        pytest.param(Baseline(lookup="contradicted", is_keyed=False), id="the call failed"),
        pytest.param(Baseline(lookup="absent", is_keyed=True), id="it searched by key"),
        pytest.param(Baseline(lookup="absent", is_keyed=False, has_read_key=True), id="it read the key"),
        pytest.param(Baseline(lookup="absent"), id="0.7.0 did not record how it searched"),
    ],
)
def test_name_is_not_new_unless_a_keyless_lookup_found_nothing_before_the_call(baseline: Any) -> None:
    assert describe(declare(), None, baseline) is None


@pytest.mark.parametrize(
    ("effect_id", "value", "generated_ids"),
    [
        pytest.param(None, None, 0, id="no result"),
        pytest.param(None, ARN, 0, id="the result repeats the name"),
        pytest.param(None, "bkt_8f3a", None, id="only a generated ID identifies the effect"),
        pytest.param(by_argument, "bkt_8f3a", 1, id="a declared name beside a generated ID"),
        pytest.param(by_argument, {"id": 7, "owner_id": 8, "ref": ARN}, 2, id="beside two of them"),
        pytest.param(lambda args, _: args.name.encode().hex(), ARN, 0, id="an ID computed from the name"),
        pytest.param(by_result, ARN, 0, id="the declared ID repeats the name"),
        pytest.param(lambda _, arn: SimpleNamespace(arn=arn), ARN, 0, id="it does so only as text"),
        pytest.param(by_result, "bkt_8f3a", None, id="the declared ID is generated"),
        pytest.param(by_result, 7, None, id="the declared ID is a row number"),
        pytest.param(lambda args, got: got["id"] if got else args.name, ARN, None, id="effect_id raises"),
    ],
)
def test_only_an_id_that_follows_from_the_arguments_can_be_used_again(
    effect_id: Any, value: Any, generated_ids: int | None
) -> None:
    expected = None if generated_ids is None else {"lead": 60, "generated_ids": generated_ids}
    assert describe(declare(effect_id=effect_id), value) == expected


def test_age_of_a_remote_steps_baseline_adds_to_the_providers_delay() -> None:
    assert describe(declare(), None, Baseline(lookup="absent", is_keyed=False, age=5))["lead"] == 65


class Namesakes(dict[str, Any]):
    """Stands in for a ledger that has the rows of these earlier steps, by their keys."""

    async def list_namesakes(self, own_key: str) -> list[tuple[str, str]]:
        assert own_key == "own/run/create"
        return [(f"saga of {key}", key) for key in self]

    async def fetch_step(self, at: Any) -> Any:
        assert at.saga == f"saga of {at.key}"
        return self[at.key]


async def list_replaced(ledger: Namesakes, **sighting: Any) -> Any:
    """The step created `bkt_0002` in `eu`. The sighting is what its lookup shows for the region `us`."""

    async def look_up(call: Any) -> Sighting:
        assert call.request.region == "us"
        return Sighting(Finding.INCONCLUSIVE, Unknown(why="unused"), **sighting)

    tool, own = declare(effect_id=by_argument), record({"id": "bkt_0002", "ref": ARN})
    receipt = read_receipt(tool, to_stored_step("own/run/create", own))
    return await list_replaced_steps(ledger, "own/run/create", tool, receipt, look_up)


@pytest.mark.parametrize(
    ("earlier", "now", "is_replaced"),
    [
        pytest.param(record({"id": "bkt_0001", "ref": ARN}), None, True, id="only the name is the same"),
        pytest.param(record({"id": "bkt_0002"}), None, False, id="the provider repeated its ID"),
        pytest.param(record({"id": "bkt_0002", "request_id": 9}), None, False, id="it repeated one of two"),
        pytest.param(record("bkt_0002", "us"), FOUND, False, id="it did so for other arguments"),
        pytest.param(None, None, False, id="the row has been purged"),
        pytest.param(record(version=2), None, False, id="this worker cannot read the row"),
        pytest.param(record(region="us"), FOUND, True, id="the lookup ignores the region"),
        pytest.param(record(region="us"), ABSENT, False, id="the lookup compares the region"),
        pytest.param(record(region="us"), None, False, id="the lookup cannot run"),
        pytest.param(
            record(region="us"), Baseline(lookup="empty", is_keyed=False), False, id="it says False"
        ),
        pytest.param(record(region="us"), Baseline(lookup="found", is_keyed=True), False, id="it uses a key"),
    ],
)
async def test_each_earlier_effect_is_replaced_only_if_the_lookup_would_have_found_it(
    earlier: Any, now: Baseline | None, is_replaced: bool
) -> None:
    replaced = await list_replaced(Namesakes(earlier=earlier, another=record()), now=now)
    assert replaced == (["earlier", "another"] if is_replaced else ["another"])


async def test_lookup_that_fails_decides_nothing() -> None:
    with pytest.raises(ConnectionResetError):
        await list_replaced(Namesakes(earlier=record(region="us")), error=ConnectionResetError())


@pytest.mark.parametrize(
    ("undo_arguments", "adds_only_id"),
    [
        (["m1"], True),
        (["admins", "m1"], True),
        ([{"id": "m1"}], True),
        ([{"id": "m1", "created": True}], False),
        ([{"id": "m1", "old_roles": []}], False),
        (["admins", "viewer"], False),
    ],
)
def test_compensation_that_learns_only_an_id_cannot_spare_an_older_record(undo_arguments, adds_only_id):
    assert _adds_only_id(undo_arguments, "m1", {"group": "admins", "notify": True}) == adds_only_id
