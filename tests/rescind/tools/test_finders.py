"""The tools that only read: what is there, a refusal where nothing is, and nothing changed either way."""

import json
import uuid
from typing import Any

import boto3
import httpx
import pytest

from activities.crm.find import FIND_ORDER, FindOrder, read_order
from embedded.world import snapshot
from rescind.evidence import NothingHappened, Refused
from rescind.tools.git.find import FIND_BRANCH, FindBranch, read_branch
from rescind.tools.s3.find import FIND_BUCKET, FindBucket, read_bucket
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.fake_providers import FakeProviders, make_call


@pytest.fixture(autouse=True)
def reached(sandbox: FakeProviders, monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker's environment reaches the stand-ins."""
    for name, value in sandbox.environment.items():
        if name.startswith("AWS_"):
            monkeypatch.setenv(name, value)


async def run(activity: Any, request: Any) -> Any:
    return await AttemptRunner().run(activity, make_call(request))


async def test_read_order_returns_crm_order_and_rejects_missing_order(sandbox: FakeProviders) -> None:
    """It is as the CRM has it; what is not there is refused, and an answer that is lost is only asked for again."""
    order = await sandbox.new_order("confirmed")
    found = await read_order(make_call(FindOrder(order=order)))
    assert found.model_dump(exclude={"changed"}) == {
        "order": order,
        "status": "confirmed",
        "customer": "Ada",
        "email": "ada@example.com",
        "total": 4200,
        "currency": "eur",
    }
    with pytest.raises(Refused, match="no order"):
        await read_order(make_call(FindOrder(order="nobody")))
    await sandbox.inject_fault("crm.get", "unavailable")
    with pytest.raises(httpx.HTTPStatusError):
        await read_order(make_call(FindOrder(order=order)))


async def test_read_branch_returns_commit_and_rejects_missing_branch(
    sandbox: FakeProviders, closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its commit is that of the remote; no such branch, remote or repository is refused."""
    found = await run(read_branch, FindBranch(remote="app", branch="main"))
    assert found.commit == snapshot(sandbox.environment).git["app"]["refs/heads/main"]
    with pytest.raises(Refused, match="no branch 'nobody'"):
        await run(read_branch, FindBranch(remote="app", branch="nobody"))
    with pytest.raises(Refused, match="no git remote"):
        await run(read_branch, FindBranch(remote="other", branch="main"))
    monkeypatch.setenv(
        "RESCIND_GIT_REMOTES", json.dumps({"gone": "/nowhere.git", "down": f"git://{closed_address}/x"})
    )
    with pytest.raises(Refused, match="remote is unchanged"):
        await run(read_branch, FindBranch(remote="gone", branch="main"))
    with pytest.raises(NothingHappened):
        await run(read_branch, FindBranch(remote="down", branch="main"))


async def test_read_bucket_returns_region_and_tags_and_rejects_missing_bucket(sandbox: FakeProviders) -> None:
    """Region and tags are those of the bucket; one that is not there is refused."""
    s3 = boto3.Session().client("s3", endpoint_url=sandbox.environment["RESCIND_S3_ENDPOINT"])
    name = f"b-{uuid.uuid4().hex}"
    s3.create_bucket(Bucket=name)
    assert (await run(read_bucket, FindBucket(bucket=name))).tags == {}
    s3.put_bucket_tagging(Bucket=name, Tagging={"TagSet": [{"Key": "team", "Value": "blue"}]})
    found = await run(read_bucket, FindBucket(bucket=name))
    assert (found.bucket, found.region, found.tags) == (name, "us-east-1", {"team": "blue"})
    with pytest.raises(Refused, match="there is no bucket"):
        await run(read_bucket, FindBucket(bucket=f"b-{uuid.uuid4().hex}"))


def test_they_are_read_only() -> None:
    """None of them enters the stack."""
    assert all(tool.read_only for tool in (FIND_ORDER, FIND_BRANCH, FIND_BUCKET))
