"""Under `make up`, `agent` has the user's model settings and proxy, and the commands that run tools have neither."""

import os
from collections.abc import Callable, Iterator
from urllib.request import proxy_bypass_environment

import pytest

from command_line.connection import find_local_services
from command_line.starter_app import _load_tools_for_agent, _load_tools_for_worker
from embedded import Description, environment
from embedded.environment import only

PROXY = {"HTTPS_PROXY": "http://127.0.0.1:9"}
MODEL_SETTINGS = PROXY | dict.fromkeys(
    (
        *("GOOGLE_API_KEY", "GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_CLOUD_PROJECT", "AZURE_OPENAI_API_KEY"),
        *("AWS_PROFILE", "AWS_CONFIG_FILE", "AWS_BEARER_TOKEN_BEDROCK", "GITHUB_API_KEY"),
    ),
    "mine",
)


@pytest.fixture
def prepare(stack: Description) -> Iterator[Callable[..., dict[str, str]]]:
    """Returns the environment that a command has after it was started from a shell."""

    def load(shell: dict[str, str], loader: Callable[[], object] = _load_tools_for_agent) -> dict[str, str]:
        find_local_services.cache_clear()
        with only({"RESCIND_DIRECTORY": str(stack.directory), "TEMPORAL_CONFIG_FILE": os.devnull} | shell):
            loader()
            find_local_services()  # as each connection does
            return dict(os.environ)

    yield load
    find_local_services.cache_clear()


def test_agent_keeps_model_settings_and_gets_none_of_the_fake_aws(prepare) -> None:
    found = prepare(MODEL_SETTINGS)
    assert MODEL_SETTINGS.items() <= found.items()
    assert {name for name in found if name.startswith(("AWS_", "BOTO_"))} <= MODEL_SETTINGS.keys()


def test_mcp_keeps_no_model_settings(prepare) -> None:
    assert not MODEL_SETTINGS.items() & prepare(MODEL_SETTINGS, _load_tools_for_worker).items()


def test_agent_uses_local_servers_and_aliases(prepare, stack: Description) -> None:
    names = (
        *("PGHOSTADDR", "PGSERVICE", "PGSSLMODE", "TEMPORAL_NAMESPACE", "TEMPORAL_API_KEY"),
        *("RESCIND_LEDGER_DSN", "RESCIND_GIT_REMOTES", "rescind_databases", "RESCIND_CHAT_WEBHOOKS"),
    )
    found, local = prepare(dict.fromkeys(names, "mine")), environment(stack, {})
    assert [found.get(name) for name in names] == [local.get(name) for name in names]


def test_agent_ignores_personal_accounts_on_a_configured_server(prepare) -> None:
    found = prepare({"TEMPORAL_ADDRESS": "127.0.0.1:9", "DATABASE_URL": "postgresql:///mine"})
    assert (found["RESCIND_DATABASES"], found["RESCIND_GIT_REMOTES"]) == ("{}", "{}")


def test_agent_tolerates_an_invalid_tool_setting(prepare) -> None:
    assert prepare({"TEMPORAL_ADDRESS": "127.0.0.1:9", "RESCIND_DATABASES": "{"})


@pytest.mark.parametrize(
    ("shell", "host", "is_direct"),
    [
        ({}, "model.example", False),
        ({}, "localhost", True),
        ({"OLLAMA_BASE_URL": "http://127.0.1.1:11434/v1"}, "127.0.1.1", True),
        ({"OPENAI_BASE_URL": "http://192.0.2.1/v1"}, "192.0.2.1", False),
        ({"NO_PROXY": "model.example"}, "model.example", True),
        ({"no_proxy": "model.example"}, "127.0.0.1", True),
        ({"NO_PROXY": "*"}, "model.example", True),
    ],
)
def test_agent_bypasses_proxy_only_for_loopback_and_exempt_hosts(prepare, shell, host, is_direct) -> None:
    with only(prepare(PROXY | shell)):
        assert proxy_bypass_environment(host) is is_direct
