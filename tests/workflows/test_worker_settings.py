"""Which of the shell's settings the example's worker keeps, replaces or drops."""

import os
from pathlib import Path

import pytest
from botocore.configprovider import BOTOCORE_DEFAUT_SESSION_VARIABLES

from command_line._import_settings import build_import_settings
from command_line._local_services import ignore_fake_subnet
from embedded import Description, environment
from embedded.environment import SUBNET, addresses, only
from tests.rescind_dev.test_isolated import CONNECTIONS
from tests.support.compose_file import services


def read_on_import(stack: Description, shell: dict[str, str]) -> dict[str, str]:
    return build_import_settings(shell, environment(stack, shell))


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("S3_BUCKET", "docs", "docs"),
        ("EMAIL_FROM", "shop@example.com", "shop@example.com"),
        ("GIT_SHA", "abc", "abc"),
        ("SMTP_USE_TLS", "True", "True"),
        ("GITHUB_TOKEN", "own", "placeholder.invalid"),
        ("GOOGLE_BUCKET", "docs", "placeholder.invalid"),
        ("SMTP_HOST", "own.invalid", "placeholder.invalid"),
        ("STRIPE_FEE_PERCENT", "2.9", "2.9"),
        ("TEMPORAL_LOG_LEVEL", "INFO", "INFO"),
        ("SMTP_PORT", "587", "0"),
        ("EMAIL_TO", "ada@example.com", "placeholder@placeholder.invalid"),
        ("S3_PREFIX", "https://own:secret@own.invalid/a", "https://placeholder.invalid"),
        ("RESCIND_WAREHOUSE_URL", "https://own.invalid", "https://placeholder.invalid"),
        ("SLACK_HOOKS", '{"ops": "https://own.invalid"}', "{}"),
        ("AWS_ENDPOINT_URL_S3", "https://own.invalid", None),
        ("TEMPORAL_API_KEY", "own", None),
        ("PGSERVICE", "own", None),
    ],
)
def test_module_finds_a_harmless_value_on_import(
    stack: Description, name: str, value: str, expected: str | None
) -> None:
    assert read_on_import(stack, {name: value}).get(name) == expected


def test_placeholders_configure_neither_boto3_nor_rescind(stack: Description) -> None:
    names = set(CONNECTIONS)
    for _, variables, _, _ in BOTOCORE_DEFAUT_SESSION_VARIABLES.values():
        names.update([variables] if isinstance(variables, str) else variables or ())
    names.discard("AWS_SDK_UA_APP_ID")  # any text is valid
    assert read_on_import(stack, dict.fromkeys(names, "own")) == {}


@pytest.mark.parametrize("is_compose", [False, True])
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, SUBNET),
        ({"RESCIND_ECS_ENDPOINT": "http://emulator.invalid"}, None),
        ({"RESCIND_ECS_ENDPOINT": ""}, None),
        ({"RESCIND_ECS_ENDPOINT": "", "RESCIND_ECS_SUBNETS": "subnet-own"}, "subnet-own"),
    ],
)
def test_only_the_fake_ecs_gets_the_fake_subnet(
    stack: Description, tmp_path: Path, changes: dict[str, str], expected: str | None, *, is_compose: bool
) -> None:
    supplied = services()["worker"]["environment"] if is_compose else addresses(stack)
    with only(supplied | changes):
        ignore_fake_subnet(tmp_path if is_compose else stack.directory)
        assert os.environ.get("RESCIND_ECS_SUBNETS") == expected
