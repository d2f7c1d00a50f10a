"""Local mode removes the addresses and credentials of real systems, and keeps every other setting."""

from pathlib import Path

import pytest

from demo.scenario import DemoContext
from embedded import Description, addresses, environment
from rescind.cli import ExitCode, Stopped
from rescind_dev.isolated import isolated
from tests.docs.test_configuration_page import find_variables_in_source
from tests.support.forked import run

KEPT = """
    AWS_SHOWN_WITHIN CODEC CONDA_MIRROR CONSOLE_CLIENT_SECRET CONSOLE_SESSION_KEY DIRECTORY ENCRYPT HTTP_SECONDS KEYS
    MAIL_SECONDS MAIL_SENDER MCP_DIRECTORY MCP_IDLE_TIMEOUT MCP_RETENTION METRICS MIGRATION_MAX_ROWS MODEL MOVED_SYSTEMS
    OPERATORS POSTGRES_BIN QUICK_STEPS SSH_KEY SWEEP_EVERY TEMPORAL_BIN
"""
REMOVED = """
    ALERT_URLS APPROVERS_WEBHOOK CHAT_WEBHOOKS CONSOLE_URL CRM_URL
    DATABASES DOCKER_HOST DOCKER_SOCKET EC2_ENDPOINT ECS_ENDPOINT ECS_EXECUTION_ROLE ECS_SECURITY_GROUPS ECS_SUBNETS
    FILE_ROOTS
    FLIGHTS_URL GIT_REMOTES HOTELS_URL LEDGER_ADMIN_DSN LEDGER_DSN OPERATIONS_ADDRESS OPERATIONS_WEBHOOK PAYMENTS_URL
    S3_ENDPOINT SANDBOX_ADMIN_URL SANDBOX_DSN SMS_URL SMTP SMTP_PASSWORD SMTP_TLS SMTP_USERNAME STRIPE_API_BASE
    STRIPE_API_KEY TEMPORAL_ADDRESS TEST_LEDGER_DSN TEST_TEMPORAL_ADDRESS WEBHOOKS WEB_UI_URL
"""
SETTINGS, CONNECTIONS = ({f"RESCIND_{name}" for name in names.split()} for names in (KEPT, REMOVED))


def test_every_variable_in_the_source_is_classified() -> None:
    """Add a new variable to KEPT or REMOVED. The next test checks that `isolated` agrees."""
    assert find_variables_in_source() == SETTINGS | CONNECTIONS


@pytest.mark.parametrize("spell", [str.upper, str.lower])  # the tools read either spelling
def test_local_environment_keeps_exactly_the_settings(stack: Description, spell) -> None:
    local = environment(stack, dict.fromkeys(map(spell, SETTINGS | CONNECTIONS), "mine"))
    effective = {name.upper(): value for name, value in local.items()}
    assert {name for name, value in effective.items() if value == "mine"} == SETTINGS


@pytest.mark.parametrize(
    ("name", "value", "is_kept"),
    [
        ("RESCIND_WAREHOUSE_URL", "https://warehouse.invalid", False),
        ("RESCIND_WAREHOUSE_TOKEN", "secret", False),
        ("RESCIND_WAREHOUSE_BATCH_SIZE", "10", True),
        ("RESCIND_CONSOLE_URL", "http://localhost:9000", True),
        ("RESCIND_CONSOLE_URL", "https://console.invalid", False),
        ("RESCIND_WEB_UI_URL", "http://[", False),
    ],
)
def test_own_variable_or_link_is_kept_unless_it_belongs_to_a_real_system(
    name: str, value: str, is_kept: bool, tmp_path: Path
) -> None:
    assert (name in isolated({name: value}, tmp_path)) is is_kept


def test_ssh_agent_is_kept_only_with_an_operator_key(tmp_path: Path) -> None:
    agent = {"SSH_AUTH_SOCK": str(tmp_path / "agent")}
    assert "SSH_AUTH_SOCK" not in isolated(agent, tmp_path)
    assert "SSH_AUTH_SOCK" in isolated(agent | {"RESCIND_SSH_KEY": "key.pub"}, tmp_path)


def test_embedded_worker_with_an_invalid_policy_stops_before_starting_servers(tmp_path: Path) -> None:
    policy, data = tmp_path / "operators.toml", tmp_path / "data"
    policy.write_text("this is not a policy")
    command = ["worker.py", "--embedded", "--directory", str(data), "--ui-port", "0"]
    result = run(command, isolated({"RESCIND_OPERATORS": str(policy)}, tmp_path))
    assert result.code == ExitCode.BAD_INPUT, result
    assert str(policy) in result.err
    assert not data.exists()


def test_demo_with_an_operator_policy_stops_and_names_the_variable(stack: Description) -> None:
    exported = addresses(stack) | {"RESCIND_OPERATORS": "operators.toml", "RESCIND_QUICK_STEPS": "1"}
    with pytest.raises(Stopped, match="`env -u RESCIND_OPERATORS make demo`"):
        DemoContext(stack, environment(stack, exported), model=None)
