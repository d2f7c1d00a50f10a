"""The packaged tools against servers from other projects, configured as their clients usually are."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import boto3
import httpx
import pytest

from rescind import Absent, Applied, Grade, Receipt
from rescind.evidence import Conflict, Refused
from rescind.testing import check_tool
from rescind.tools.git import create_branch, delete_branch, find_branch
from rescind.tools.s3 import CREATE_BUCKET, PUT_OBJECT
from rescind.tools.smtp import SendEmail, correct_email, send_email
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.fake_providers import make_call
from tests.support.real_servers import PASSWORD, USER, run_gitea, run_mailpit, run_minio
from tests.system.certificates.cloud import Buckets, Objects
from tests.system.certificates.local_systems import BRANCH, Remote

pytestmark = [pytest.mark.trial, pytest.mark.usefixtures("unconfigured")]


@pytest.fixture(scope="module")
def minio() -> Iterator[dict[str, str]]:
    with run_minio() as variables:
        yield variables


@pytest.mark.parametrize("case", ["bucket", "overwrite", "versioned"])
async def test_s3_conforms_on_minio(
    case: str, minio: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in minio.items():
        monkeypatch.setenv(name, value)
    s3 = boto3.session.Session().client("s3")
    if case == "bucket":
        buckets = Buckets(s3)
        report = await check_tool(CREATE_BUCKET, buckets.request, buckets)
    else:
        objects = Objects(s3, versions=case == "versioned")
        report = await check_tool(PUT_OBJECT, objects.put, objects)
    assert not report.failed
    assert report.grade == ("equivalent" if case == "overwrite" else "exact")


@pytest.fixture
def origin(tmp_path: Path) -> Iterator[Remote]:
    """A repository on Gitea. The current directory is its clone, and a credential helper has the password."""
    with run_gitea() as url:
        helper = f"credential.helper=!printf 'username={USER}\\npassword={PASSWORD}\\n' #"
        subprocess.run(["git", "clone", "--quiet", "--config", helper, url, "clone"], check=True)
        with contextlib.chdir("clone"):
            yield Remote("origin", url.replace("//", f"//{USER}:{PASSWORD}@"), tmp_path / "observer")


async def test_branch_on_gitea(origin: Remote) -> None:
    """A branch is created once, found and removed without a trace, unless it has another author's commit."""
    attempts, call = AttemptRunner(), make_call(origin.request())
    branch = await attempts.run(create_branch, call)
    assert (await origin.snapshot())[f"refs/heads/{BRANCH}"] == branch.commit
    assert await attempts.run(find_branch, call) == Applied(result=branch)
    receipt = Receipt(call=call, before=attempts.image, result=branch)
    assert (await attempts.run(delete_branch, receipt)).grade is Grade.EXACT
    assert await origin.snapshot() == origin.before
    assert await attempts.run(find_branch, call) == Absent()

    await attempts.run(create_branch, call)
    await origin.disturb()
    disturbed = await origin.snapshot()
    with pytest.raises(Conflict):
        await attempts.run(delete_branch, receipt)
    assert await origin.snapshot() == disturbed


async def test_email_on_mailpit(monkeypatch: pytest.MonkeyPatch) -> None:
    """The email and its correction arrive intact in one thread, and a rejected recipient gets nothing."""
    with run_mailpit() as (address, url):
        monkeypatch.setenv("RESCIND_SMTP", address)
        call = make_call(SendEmail(to="ada@example.com", subject="日本", text="Grüße\n.\nend"))
        sent = await send_email(call)
        await correct_email(Receipt(call=call, result=sent))
        with pytest.raises(Refused):
            await send_email(make_call(SendEmail(to="ada@example.org", subject="No", text="No")))
        async with httpx.AsyncClient(base_url=url, timeout=60) as api:
            messages = (await api.get("/messages")).json()["messages"]
            correction, original = sorted(messages, key=lambda message: message["Subject"] == "日本")
            body = (await api.get(f"/message/{original['ID']}")).json()
            headers = (await api.get(f"/message/{correction['ID']}/headers")).json()
    assert (body["Subject"], body["Text"].splitlines()) == ("日本", ["Grüße", ".", "end"])
    assert headers["In-Reply-To"] == [sent.message_id] == [f"<{body['MessageID']}>"]
