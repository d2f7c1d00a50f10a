"""The manual's workflow runs from the wheel in an empty folder."""

from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from rescind_dev.isolated import isolated
from tests.docs.conftest import project
from tests.docs.pages import text, write_files
from tests.install.environments import CLEAN_ENVIRONMENT, VirtualEnv, run_command
from tests.support.real_servers import PASSWORD, USER, run_minio

__all__ = ["project"]

PAGE = "docs/ready-made-tools.md"
CREATE_REPOSITORY = """
git init --bare remote.git
git init --initial-branch=main
git -c user.name=test -c user.email=test@example.com commit --allow-empty --message=First
git remote add origin remote.git
git push origin main
"""


@pytest.mark.release
def test_branch_and_bucket_are_restored(
    wheel: Path, project: Path, stack_environment: dict[str, str]
) -> None:
    """Only the clients' own settings are used, and the workflow imports the tools inside the sandbox."""
    installation = VirtualEnv(project)
    installation.install(f"rescind[aws] @ {wheel.as_uri()}")
    write_files(PAGE, project)
    variables = isolated(CLEAN_ENVIRONMENT, project)
    variables |= {name: stack_environment[name] for name in ("TEMPORAL_ADDRESS", "RESCIND_LEDGER_DSN")}
    run_command("sh", "-ec", CREATE_REPOSITORY, cwd=project, env=variables)
    with run_minio() as aws:
        session = boto3.session.Session(USER, PASSWORD, region_name="us-east-1")
        s3 = session.client("s3", endpoint_url=aws["AWS_ENDPOINT_URL"], config=Config(proxies={}))

        def read_state() -> tuple[object, ...]:
            refs = run_command("git", "ls-remote", "origin", cwd=project, env=variables)
            return refs, s3.list_buckets()["Buckets"]

        before = read_state()
        output = run_command(installation.bin / "python", "preview.py", cwd=project, env=variables | aws)
        assert output == text(PAGE).partition("$ python preview.py\n")[2].partition("```")[0]
        assert read_state() == before
