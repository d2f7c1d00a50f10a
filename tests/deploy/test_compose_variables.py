"""What the services of docker-compose.yml are told, against what reads it."""

import pytest
from temporalio.envconfig import ClientConfigProfile

from activities.settings import settings
from tests.docs.test_configuration_page import find_variables_in_source
from tests.support.compose_file import COMPOSE, INTERPOLATED, ROOT, list_outside_providers, services

pytestmark = pytest.mark.ci


def example_env() -> dict[str, str]:
    lines = (ROOT / "deploy/example.env").read_text().splitlines()
    pairs = (line.partition("=") for line in lines if line and not line.startswith("#"))
    return {name: value for name, _, value in pairs}


def test_example_env_names_every_variable_with_its_default() -> None:
    """deploy/example.env is the whole list of what can be set, and setting it as it is changes nothing."""
    used = {found["name"]: found["default"] or "" for found in INTERPOLATED.finditer(COMPOSE.read_text())}
    told = example_env()
    del told["COMPOSE_PROJECT_NAME"]  # read by Compose itself
    assert used == told


def test_each_compose_variable_has_one_default() -> None:
    """The same variable does not stand for two different values in two places."""
    defaults: dict[str, set[str]] = {}
    for found in INTERPOLATED.finditer(COMPOSE.read_text()):
        defaults.setdefault(found["name"], set()).add(found["default"] or "")
    assert {name: values for name, values in defaults.items() if len(values) > 1} == {}


def test_our_services_get_only_variables_that_are_read() -> None:
    """Each RESCIND_ variable of a service of ours is read by our code, each TEMPORAL_ one by the SDK."""
    given = {
        name: value
        for service in services().values()
        if "build" in service
        for name, value in service.get("environment", {}).items()
    }
    ours = {name for name in given if name.startswith("RESCIND_")}
    assert ours
    assert ours - find_variables_in_source() == set()
    temporal = {name: value for name, value in given.items() if name.startswith("TEMPORAL_")}
    profile = ClientConfigProfile.load(disable_file=True, override_env_vars=temporal)
    assert {profile.address, profile.namespace} == set(temporal.values())
    aws = {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"}
    assert set(given) == ours | set(temporal) | aws


def test_every_provider_is_a_service_that_starts_by_default() -> None:
    assert list_outside_providers(services()) == []
    without_ecs = {name: service for name, service in services().items() if name != "ecs"}
    assert list_outside_providers(without_ecs) == ["RESCIND_ECS_ENDPOINT", "RESCIND_EC2_ENDPOINT"]


def test_worker_settings_load_and_empty_endpoint_means_aws(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the workers' own variables the settings are whole, and an endpoint left empty is AWS itself."""
    for name, value in services()["worker"]["environment"].items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("RESCIND_EC2_ENDPOINT", "")
    found = settings()
    assert (found.ecs_endpoint, found.ec2_endpoint) == ("http://ecs:5000", None)
    assert found.aws_shown_within is None  # a value that suits the fake would also apply to AWS
    assert found.s3_endpoint == "http://s3:7070"
    assert set(found.databases) == set(found.git_remotes) == {"app"}
    assert set(found.chat_webhooks) == {"ops"}
    assert found.operations_webhook is not None
    assert found.chat_webhooks[found.operations_webhook].get_secret_value().startswith("http://sandbox:")
    assert found.operations_address is not None
    assert found.smtp == "mail:8025"
