"""The list of scenarios, and those for the infrastructure workflow."""

import json
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import boto3

from demo._stories import build_stories
from demo.agent_scenarios import build_agent_scenarios
from demo.business_scenarios import build_business_failures, build_business_scenarios
from demo.scenario import DemoContext, Scenario

PRE_APPROVE_OPTIONS = ("--pre-approve", "chat.notify")
REJECTING_GIT_HOOK = """#!/bin/sh
# Rejects one branch, like a server with a naming policy.
[ "$1" = refs/heads/{branch} ] || exit 0
echo "the branch name {branch} is not allowed" >&2
exit 1
"""


def build_scenarios(provider: str, *, every: bool = False) -> list[Scenario]:
    """Return the scenarios for `docker` or `ecs`. With `every`, the three stories are followed by all others."""
    if not every:
        return build_stories()
    rejected = Scenario(
        "env",
        "Infrastructure: an approver rejects the last step",
        fails_at="notify#1",
        rejection_note="not before Monday",
    )
    return [
        *build_stories(),
        rejected,
        *build_business_scenarios(),
        *build_agent_scenarios(),
        *_build_failure_scenarios(provider),
    ]


def _build_failure_scenarios(provider: str) -> list[Scenario]:
    return [
        Scenario(
            "branch",
            "Infrastructure: a git hook rejects the branch",
            PRE_APPROVE_OPTIONS,
            _install_rejecting_hook,
            "create_branch#1",
        ),
        Scenario(
            "bucket",
            "Infrastructure: the bucket name is taken",
            PRE_APPROVE_OPTIONS,
            _occupy_bucket_name,
            "create_bucket#1",
        ),
        Scenario(
            "schema",
            "Infrastructure: the migration alters a missing table",
            (
                *PRE_APPROVE_OPTIONS,
                "--up",
                "ALTER TABLE no_such_table ADD COLUMN plan text",
                "--down",
                "SELECT 1",
            ),
            fails_at="migrate#1",
        ),
        _build_deployment_failure(provider),
        Scenario(
            "chat",
            "Infrastructure: the chat webhook was revoked",
            (*PRE_APPROVE_OPTIONS, "--webhook", "revoked"),
            fails_at="notify#1",
        ),
        *build_business_failures(),
    ]


def with_revoked_webhook(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment with an additional webhook, `revoked`, that the chat service rejects."""
    webhooks = json.loads(environment["RESCIND_CHAT_WEBHOOKS"])
    revoked = webhooks["ops"].replace("/hook/", "/revoked/")
    return {**environment, "RESCIND_CHAT_WEBHOOKS": json.dumps(webhooks | {"revoked": revoked})}


@contextmanager
def _install_rejecting_hook(context: DemoContext, name: str) -> Generator[tuple[str, ...]]:
    hook: Path = context.stack.directory / "git" / "app.git" / "hooks" / "update"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text(REJECTING_GIT_HOOK.format(branch=f"env/{name}"))
    hook.chmod(0o755)
    try:
        yield ()
    finally:
        hook.unlink()


@contextmanager
def _occupy_bucket_name(context: DemoContext, name: str) -> Generator[tuple[str, ...]]:
    s3: Any = boto3.client(
        "s3",
        endpoint_url=context.environment["RESCIND_S3_ENDPOINT"],
        region_name=context.environment["AWS_REGION"],
        aws_access_key_id=context.environment["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=context.environment["AWS_SECRET_ACCESS_KEY"],
    )
    s3.create_bucket(Bucket=f"env-{name}")
    try:
        yield ()
    finally:
        s3.delete_bucket(Bucket=f"env-{name}")
        s3.close()


def _build_deployment_failure(provider: str) -> Scenario:
    if provider == "docker":
        cause, options = "the Docker image does not exist", ("--image", "rescind-demo:none")
    else:
        cause, options = "the ECS cluster does not exist", ("--cluster", "no-such-cluster")
    return Scenario(
        "deploy", f"Infrastructure: {cause}", (*PRE_APPROVE_OPTIONS, *options), fails_at="deploy#1"
    )
