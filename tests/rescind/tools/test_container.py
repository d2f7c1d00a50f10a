"""The container tool against a real Docker engine: a healthy new revision, or everything as it was."""

import asyncio
import contextlib
import json
import time
from pathlib import Path
from typing import Any

import docker
import pytest
import requests
from docker.models.containers import Container

from rescind import Absent, Applied, Call, Grade, Receipt, Unknown
from rescind.evidence import Conflict, NothingHappened, Refused
from rescind.evidence.docker import proves
from rescind.tools._deployment import DeploymentBeforeImage, Unhealthy
from rescind.tools.docker import (
    DeployContainer,
    DeployedContainer,
    _engine,
    deploy_container,
    find_container,
    restore_container,
)
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.docker_fixtures import IMAGE, snapshot

pytestmark = pytest.mark.release

SLEEP = ["/bin/busybox", "sh", "-c", "trap 'exit 0' TERM; /bin/busybox sleep 1000 & wait"]


def wanted(version: str = "1", key: str = "rsc-1", **changes: object) -> Call[DeployContainer]:
    plain = {
        "service": "web",
        "image": IMAGE,
        "command": SLEEP,
        "environment": {"VERSION": version},
        "network": "host",
        "healthy_within": 6.0,
        "stays_up": 0.5,
    }
    asked = DeployContainer.model_validate_json(json.dumps(plain | changes))
    return Call(request=asked, key=key, undo_key=f"{key}-undo")


def receipt(
    call: Call[DeployContainer], result: DeployedContainer
) -> Receipt[DeployContainer, DeployedContainer]:
    return Receipt(call=call, result=result)


def never_made(call: Call[DeployContainer]) -> Receipt[DeployContainer, DeployedContainer]:
    return receipt(call, DeployedContainer(id="0" * 64, name="web-rsc-1", previous=None))


async def test_first_revision_deploys_once_and_undo_leaves_nothing(client: docker.DockerClient) -> None:
    """It runs, is found, is deployed once for two calls, and its undo leaves nothing."""
    before, attempts = snapshot(client), AttemptRunner()
    result = await attempts.run(deploy_container, wanted())
    after = snapshot(client)
    assert client.containers.get(result.id).status == "running"
    assert await attempts.run(deploy_container, wanted()) == result
    assert snapshot(client) == after
    found = await attempts.run(find_container, wanted())
    assert found == Applied[DeployedContainer](result=result)
    assert (await attempts.run(restore_container, receipt(wanted(), result))).grade is Grade.EXACT
    assert snapshot(client) == before
    undone = await attempts.run(restore_container, receipt(wanted(), result))
    assert undone.grade is Grade.NOTHING
    assert await attempts.run(find_container, wanted()) == Absent()
    assert snapshot(client) == before


async def test_undo_of_second_revision_restarts_first_container(client: docker.DockerClient) -> None:
    """It replaces the first, and its undo lets the very same first container run again."""
    await AttemptRunner().run(deploy_container, wanted())
    before, attempts, call = snapshot(client), AttemptRunner(), wanted("2", "rsc-2")
    result = await attempts.run(deploy_container, call)
    assert [each.id for each in client.containers.list()] == [result.id]
    assert await attempts.run(find_container, call) == Applied[DeployedContainer](result=result)
    undone = await attempts.run(restore_container, receipt(call, result))
    assert undone.grade is Grade.EQUIVALENT
    assert snapshot(client) == before
    await attempts.run(restore_container, receipt(call, result))
    assert snapshot(client) == before


async def test_undo_retry_keeps_the_new_container_until_the_previous_is_healthy(
    client: docker.DockerClient,
) -> None:
    first = await AttemptRunner().run(deploy_container, wanted())
    result = await AttemptRunner().run(deploy_container, wanted("2", "rsc-2"))
    client.containers.get(first.id).start()  # as an attempt that ended while it waited
    never_healthy = wanted("2", "rsc-2", healthy_within=0.1, stays_up=10.0)
    with pytest.raises(Unhealthy):
        await AttemptRunner().run(restore_container, receipt(never_healthy, result))
    assert client.containers.get(result.id).status == "running"


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        (
            {"command": ["/bin/busybox", "sh", "-c", "/bin/busybox echo no luck; exit 3"], "stays_up": 10.0},
            "exit code 3.*no luck",
        ),
        ({"command": ["/no/such/program"]}, "no such file"),
        ({"image": "nowhere:9"}, "no image 'nowhere:9'"),
        ({"network": "no-such-network"}, "no-such-network"),
        ({"healthy_within": 0.5, "stays_up": 9.0}, "not healthy within 0.5 s"),
    ],
)
async def test_revision_that_fails_to_start_leaves_previous_running(
    client: docker.DockerClient, changes: dict[str, object], why: str
) -> None:
    """It is refused or fails with nothing left, and what ran before still runs."""
    await AttemptRunner().run(deploy_container, wanted())
    before, attempts, call = snapshot(client), AttemptRunner(), wanted("2", "rsc-2", **changes)
    with pytest.raises((Refused, NothingHappened), match=f"(?s){why}"):
        await attempts.run(deploy_container, call)
    assert snapshot(client) == before
    assert await attempts.run(find_container, call) == Absent()
    await attempts.run(restore_container, never_made(call))
    assert snapshot(client) == before


async def test_revision_restarted_by_engine_is_rejected_with_exit_code(
    client: docker.DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The engine has started it anew before anybody looked: it has failed all the same, and the code is known."""
    is_healthy = _engine._is_healthy

    def check_after_restart(instance: Container, stays_up: float) -> bool:
        while not client.api.inspect_container(instance.id)["RestartCount"]:
            time.sleep(0.1)
        return is_healthy(instance, stays_up)

    monkeypatch.setattr(_engine, "_is_healthy", check_after_restart)
    failing = ["/bin/busybox", "sh", "-c", "/bin/busybox sleep 0.5; exit 3"]
    before, call = snapshot(client), wanted(command=failing)
    with pytest.raises(Refused, match="exit code 3"):
        await AttemptRunner().run(deploy_container, call)
    assert snapshot(client) == before


async def test_redeploy_of_same_revision_and_its_undo_change_nothing(client: docker.DockerClient) -> None:
    """Another call changes nothing and says so, and its undo changes nothing."""
    first = await AttemptRunner().run(deploy_container, wanted())
    before, attempts, call = snapshot(client), AttemptRunner(), wanted(key="rsc-2")
    result = await attempts.run(deploy_container, call)
    assert (result.changed, result.id) == (False, first.id)
    assert (await attempts.run(restore_container, receipt(call, result))).grade is Grade.NOTHING
    assert snapshot(client) == before


async def test_undo_after_later_deployment_raises_conflict(client: docker.DockerClient) -> None:
    """The undo is a conflict, and theirs goes on running."""
    await AttemptRunner().run(deploy_container, wanted())
    attempts, call = AttemptRunner(), wanted("2", "rsc-2")
    result = await attempts.run(deploy_container, call)
    await AttemptRunner().run(deploy_container, wanted("3", "rsc-3"))
    after = snapshot(client)
    assert isinstance(await attempts.run(find_container, call), Unknown)
    with pytest.raises(Conflict, match="has been redeployed"):
        await attempts.run(restore_container, receipt(call, result))
    assert snapshot(client) == after


async def test_lookup_keeps_a_stopped_container(client: docker.DockerClient) -> None:
    attempts = AttemptRunner()
    result = await attempts.run(deploy_container, wanted())
    client.containers.get(result.id).stop(timeout=2)
    after = snapshot(client)
    found = await attempts.run(find_container, wanted())
    assert isinstance(found, Applied)
    assert found.partial
    assert snapshot(client).keys() == after.keys()


async def test_undo_after_previous_container_removal_raises_conflict(client: docker.DockerClient) -> None:
    """The undo is a conflict, and the new revision goes on running."""
    first = await AttemptRunner().run(deploy_container, wanted())
    attempts, call = AttemptRunner(), wanted("2", "rsc-2")
    result = await attempts.run(deploy_container, call)
    client.containers.get(first.id).remove()
    after = snapshot(client)
    with pytest.raises(Conflict, match="has been removed"):
        await attempts.run(restore_container, receipt(call, result))
    assert snapshot(client) == after


async def test_undo_of_renamed_container_raises_conflict(client: docker.DockerClient) -> None:
    """The undo is a conflict, and the container stays."""
    attempts = AttemptRunner()
    result = await attempts.run(deploy_container, wanted())
    client.containers.get(result.id).rename("mine-now")
    after = snapshot(client)
    with pytest.raises(Conflict, match="mine-now"):
        await attempts.run(restore_container, receipt(wanted(), result))
    assert snapshot(client) == after


async def test_undo_after_manual_container_removal_restores_prior_state(client: docker.DockerClient) -> None:
    """With nothing before it there is nothing to undo; with a previous revision, that runs again."""
    attempts = AttemptRunner()
    first = await attempts.run(deploy_container, wanted())
    before, second, call = snapshot(client), AttemptRunner(), wanted("2", "rsc-2")
    result = await second.run(deploy_container, call)
    client.containers.get(result.id).remove(force=True)
    assert isinstance(await second.run(find_container, call), Unknown)
    await second.run(restore_container, receipt(call, result))
    assert snapshot(client) == before
    client.containers.get(first.id).remove(force=True)
    undone = await attempts.run(restore_container, receipt(wanted(), first))
    assert undone.grade is Grade.NOTHING


@pytest.mark.parametrize("point", ["created", "started", "healthy", "previous stopped"])
@pytest.mark.parametrize("activity", [deploy_container, find_container])
@pytest.mark.one_case
async def test_interrupted_deployment_can_be_found_completed_and_undone(
    client: docker.DockerClient, point: str, activity: object
) -> None:
    """A lookup finds it partial or complete; another attempt completes it; both undo to what was before."""
    first = await AttemptRunner().run(deploy_container, wanted())
    before, attempts, call = snapshot(client), AttemptRunner(), wanted("2", "rsc-2")
    attempts.image = DeploymentBeforeImage(previous=first.id).model_dump()
    labels = {"rescind.service": "web", "rescind.key": "rsc-2", "rescind.revision": "x"}
    ours = client.containers.create(IMAGE, SLEEP, name="web-rsc-2", labels=labels, network_mode="host")
    if point != "created":
        ours.start()
    if point == "previous stopped":
        client.containers.get(first.id).stop(timeout=2)
    if activity is find_container:
        containers = snapshot(client).keys()
        found = await attempts.run(find_container, call)
        assert isinstance(found, Applied)
        assert (found.partial, snapshot(client).keys()) == (point != "previous stopped", containers)
        await attempts.run(restore_container, receipt(call, found.result))
        assert snapshot(client) == before
        return
    result = await attempts.run(deploy_container, call)
    assert [each.id for each in client.containers.list()] == [result.id]
    await attempts.run(restore_container, receipt(call, result))
    assert snapshot(client) == before


async def test_two_containers_of_one_service(client: docker.DockerClient) -> None:
    """Which one to replace can't be told, so the call is refused."""
    for name in ("one", "two"):
        client.containers.run(
            IMAGE, SLEEP, name=name, labels={"rescind.service": "web"}, network_mode="host", detach=True
        )
    before = snapshot(client)
    with pytest.raises(Refused, match="more than one container"):
        await AttemptRunner().run(deploy_container, wanted())
    assert snapshot(client) == before


@pytest.mark.parametrize(
    ("more", "called"),
    [
        ({"volumes": ["data:/data"]}, "/data"),
        ({"mem_limit": "64m"}, "Memory"),
        ({"pids_limit": 100}, "PidsLimit"),
        ({"user": "7"}, "User"),
        ({"security_opt": ["no-new-privileges"]}, "SecurityOpt"),
    ],
)
async def test_deploy_over_container_with_unsupported_options_is_rejected(
    client: docker.DockerClient, more: dict[str, Any], called: str
) -> None:
    """The next one would run without its data or its limits, so the call is refused."""
    labels = {"rescind.service": "web"}
    client.containers.run(IMAGE, SLEEP, name="one", labels=labels, network_mode="host", detach=True, **more)
    before = snapshot(client)
    with pytest.raises(Refused, match=called):
        await AttemptRunner().run(deploy_container, wanted())
    assert snapshot(client) == before


@pytest.fixture
def image_with_volume(client: docker.DockerClient) -> str:
    """An image that declares a volume, as database images do."""
    client.containers.create(IMAGE, SLEEP, name="base").commit("with-volume", "1", changes="VOLUME /data")
    client.containers.get("base").remove()
    return "with-volume:1"


async def test_container_with_its_image_volume_is_not_replaced(
    client: docker.DockerClient, image_with_volume: str
) -> None:
    before, call = snapshot(client), wanted(image=image_with_volume)
    result = await AttemptRunner().run(deploy_container, call)
    after = snapshot(client)
    with pytest.raises(Refused, match="volumes at /data"):
        await AttemptRunner().run(deploy_container, wanted("2", "rsc-2", image=image_with_volume))
    assert not (
        await AttemptRunner().run(deploy_container, wanted(key="rsc-3", image=image_with_volume))
    ).changed
    assert snapshot(client) == after
    assert (await AttemptRunner().run(restore_container, receipt(call, result))).grade is Grade.EXACT
    assert snapshot(client) == before


async def test_volume_that_another_container_uses_is_residue(
    client: docker.DockerClient, image_with_volume: str
) -> None:
    call = wanted(image=image_with_volume)
    result = await AttemptRunner().run(deploy_container, call)
    (mount,) = client.containers.get(result.id).attrs["Mounts"]
    backup = client.containers.create(IMAGE, SLEEP, volumes=[f"{mount['Name']}:/backup"])
    assert (await AttemptRunner().run(restore_container, receipt(call, result))).grade is Grade.RESIDUE
    backup.remove()
    client.volumes.get(mount["Name"]).remove()


async def test_undo_after_the_tag_moved_runs_the_old_image(
    client: docker.DockerClient, image_with_volume: str
) -> None:
    client.images.get(IMAGE).tag("web", "latest")
    await AttemptRunner().run(deploy_container, wanted(image="web:latest"))
    client.images.get(image_with_volume).tag("web", "latest")
    attempts, call = AttemptRunner(), wanted(key="rsc-2", image="web:latest")
    result = await attempts.run(deploy_container, call)
    undo = receipt(call, result).model_copy(update={"before": attempts.image})
    assert (await attempts.run(restore_container, undo)).grade is Grade.EQUIVALENT
    assert [each.attrs["Image"] for each in client.containers.list()] == [client.images.get(IMAGE).id]


async def test_undo_after_both_containers_were_removed_is_a_conflict(client: docker.DockerClient) -> None:
    gone = DeployedContainer(id="0" * 64, name="web-rsc-1", previous="1" * 64)
    with pytest.raises(Conflict, match="not running"):
        await AttemptRunner().run(restore_container, receipt(wanted(), gone))


def test_engine_is_named_by_its_id(client: docker.DockerClient) -> None:
    assert client.info()["ID"] in _engine.identify_engine(None)


async def test_missing_docker_engine_reports_no_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing happened, another attempt makes sense, and the error says where none was found."""
    monkeypatch.setenv("RESCIND_DOCKER_HOST", "unix:///no/such/docker")
    with pytest.raises(NothingHappened, match="docker: No such file"):
        await AttemptRunner().run(deploy_container, wanted())


async def test_engine_disconnect_after_request_leaves_outcome_unknown(tmp_path: Path) -> None:
    """Once the request was sent, that proves nothing either way."""
    path = str(tmp_path / "docker.sock")

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    def ask() -> BaseException:
        with contextlib.closing(docker.APIClient(base_url=f"unix://{path}", version="1.41")) as api:
            with pytest.raises(requests.exceptions.ConnectionError) as caught:
                api.start("x")
            return caught.value

    async with await asyncio.start_unix_server(hang_up, path):
        assert proves(await asyncio.to_thread(ask)) is None
