"""`ecs.deploy` behind a load balancer that drains old tasks, and with image tags that move."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from rescind import Absent, Applied, Call, Grade, Receipt, Restoration
from rescind._core.protocol._payloads import StepNeedsApproval
from rescind.evidence import Refused
from rescind.tools._deployment import Unfinished
from rescind.tools.ecs import (
    DEPLOY_SERVICE,
    DeployedService,
    DeployService,
    StillRollingOut,
    _rollout,
    deploy_service,
    find_service,
    restore_service,
)
from rescind.tools.ecs._images import pin_image
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.aws_stubs import serve_fake_aws
from tests.rescind.tools.ecs_stub import EcsStub

ONE_POLL_SECONDS = 30
"""An attempt of this length reads the deployment's status only once, because the fixture reserves all of it."""

ATTEMPT_SECONDS = 60


@pytest.fixture
def ecs(aws: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[EcsStub]:
    """A service that runs the build `old` as shop:latest."""
    stub = EcsStub("shop:latest")
    stub.registry |= {"shop:2": "new", "shop:3": "newer"}
    monkeypatch.setattr(_rollout, "_POLL_SECONDS", 0)
    monkeypatch.setattr(_rollout, "_REQUEST_RESERVE_SECONDS", ONE_POLL_SECONDS)
    with serve_fake_aws(stub) as url:
        monkeypatch.setenv("RESCIND_ECS_ENDPOINT", url)
        yield stub


@dataclass
class Step:
    """One deployment, whose activities are retried as a saga retries them."""

    image: str
    key: str = "rsc-1"
    seconds: float = ATTEMPT_SECONDS
    attempts: AttemptRunner = field(default_factory=AttemptRunner)

    @property
    def call(self) -> Call[DeployService]:
        request = DeployService(cluster="prod", service="shop", image=self.image)
        return Call(request=request, key=self.key, undo_key=f"{self.key}-u")

    async def deploy(self) -> DeployedService:
        return await self._retry(deploy_service, self.call)

    async def undo(self, result: DeployedService) -> Restoration:
        return await self._retry(
            restore_service, Receipt(call=self.call, result=result, before=self.attempts.image)
        )

    async def _retry[T](self, activity: Callable[[Any], T], given: object) -> T:
        for _ in range(DEPLOY_SERVICE.retries.tries):
            with suppress(StillRollingOut, Unfinished):
                return await self.attempts.run(activity, given, seconds=self.seconds)
        raise AssertionError("all attempts were used")


@pytest.mark.parametrize("has_room", [True, False])
async def test_default_draining_commits_and_undoes(ecs: EcsStub, *, has_room: bool) -> None:
    ecs.start_seconds, ecs.drain_seconds, ecs.has_room = 60, 300, has_room
    step, active = Step("shop:2"), ecs.active
    result = await step.deploy()
    assert ecs.builds == ["old", "new"]
    assert ecs.age > 360
    assert (await step.undo(result)).grade is Grade.EQUIVALENT
    assert (ecs.builds, ecs.active) == (["old", "new", "old"], active)
    assert ecs.age > 360


async def test_draining_for_an_hour_commits_and_leaves_the_undo_unverified(ecs: EcsStub) -> None:
    ecs.drain_seconds, ecs.seconds_per_read, step = 3600, 200, Step("shop:2")
    assert (await step.undo(await step.deploy())).grade is Grade.UNVERIFIED
    assert ecs.builds == ["old", "new", "old"]


@pytest.mark.parametrize("image", ["shop:2", "shop:latest"])
@pytest.mark.parametrize("seconds", [ATTEMPT_SECONDS, ONE_POLL_SECONDS])
async def test_unhealthy_build_is_rolled_back_once(ecs: EcsStub, image: str, seconds: float) -> None:
    ecs.registry[image], ecs.drain_seconds, step = "broken", 300, Step(image, seconds=seconds)
    with pytest.raises(Refused, match="previous state was restored"):
        await step.deploy()
    assert ecs.builds == ["old", "broken", "old"]
    assert await step.attempts.run(find_service, step.call) == Absent()


async def test_new_tasks_slower_than_healthy_within_are_rolled_back(ecs: EcsStub) -> None:
    ecs.start_seconds, ecs.drain_seconds = 300, 300
    with pytest.raises(Unfinished, match="the limit is 240 s"):
        await AttemptRunner().run(deploy_service, Step("shop:2").call, seconds=ATTEMPT_SECONDS)
    assert ecs.builds == ["old", "new", "old"]


async def test_lookup_reports_an_unhealthy_deployment_without_writing(ecs: EcsStub) -> None:
    ecs.registry["shop:2"], step = "broken", Step("shop:2")
    with pytest.raises(StillRollingOut):
        await step.attempts.run(deploy_service, step.call, seconds=ONE_POLL_SECONDS)
    ecs.age, writes = 1000, ecs.writes
    found = await step.attempts.run(find_service, step.call)
    assert isinstance(found, Applied)
    assert (found.partial, ecs.writes) == (True, writes)
    assert (await step.undo(found.result)).grade is Grade.EQUIVALENT
    assert ecs.builds == ["old", "broken", "old"]


@pytest.mark.parametrize(
    ("image", "builds"),
    [("shop:latest", ["old", "moved", "old"]), ("shop:2", ["old", "new", "moved", "old"])],
)
async def test_undo_after_the_tag_moved_runs_the_old_build(
    ecs: EcsStub, image: str, builds: list[str]
) -> None:
    ecs.registry["shop:latest"], step = "moved", Step(image, seconds=ONE_POLL_SECONDS)
    result = await step.deploy()
    assert (await step.undo(result)).grade is Grade.EQUIVALENT
    assert (await step.undo(result)).grade is Grade.NOTHING
    assert ecs.builds == builds
    assert await step.attempts.run(find_service, step.call) == Absent()


async def test_earlier_step_is_undone_after_a_copy_replaced_its_revision(ecs: EcsStub) -> None:
    first, second, active = Step("shop:2"), Step("shop:2", "rsc-2"), ecs.active
    result = await first.deploy()
    ecs.registry["shop:2"] = "moved"
    await second.undo(await second.deploy())
    assert (await first.undo(result)).grade is Grade.EQUIVALENT
    assert (ecs.builds, ecs.active) == (["old", "new", "moved", "new", "old"], active)


async def test_unreadable_tasks_need_approval_for_the_same_tag_only(ecs: EcsStub) -> None:
    ecs.denied, step = {"ListTasks"}, Step("shop:2")
    with pytest.raises(StepNeedsApproval):
        await Step("shop:latest", "rsc-0").deploy()
    assert ecs.writes == 0
    assert (await step.undo(await step.deploy())).grade is Grade.UNVERIFIED


async def test_revision_pinned_by_digest_needs_no_task_permissions(ecs: EcsStub) -> None:
    await Step("shop@sha256:pinned", "rsc-0").deploy()
    ecs.denied, step = {"ListTasks"}, Step("shop:2")
    assert (await step.undo(await step.deploy())).grade is Grade.EQUIVALENT
    assert ecs.builds[-1] == "pinned"


async def test_step_recorded_without_digests_is_undone_unverified(ecs: EcsStub) -> None:
    ecs.registry["shop:latest"], step = "moved", Step("shop:latest")
    result = await step.deploy()
    step.attempts.image = {"previous": result.previous, "at": "2026-01-01T00:00:00Z"}
    assert [(await step.undo(result)).grade for _ in range(2)] == [Grade.UNVERIFIED] * 2
    assert ecs.deployed[-1] == (result.previous, "moved")


@pytest.mark.parametrize("image", ["registry:5000/team/shop", "registry:5000/team/shop:latest"])
def test_pinned_image_keeps_the_registry_port(image: str) -> None:
    assert pin_image(image, "sha256:1") == "registry:5000/team/shop@sha256:1"
