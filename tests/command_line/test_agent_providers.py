"""Under `make up`, each provider's real client carries a plan, a replan and a loop of `starter.py agent`."""

import json
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import starter
from command_line.connection import find_local_services
from embedded import Description
from tests.rescind.agents.providers import MODELS, OUTCOME, Endpoint, serve_endpoint
from tests.support.application import Application
from tests.support.commands import invoke

CACHE_MARKERS = {"anthropic": '"cache_control"', "bedrock": '"cachePoint"'}
MISSING_BUCKET = {"bucket": "no-such-bucket", "key": "note", "body": "text"}


@pytest.fixture
def endpoint() -> Iterator[Endpoint]:
    with serve_endpoint() as serving:
        yield serving


@pytest.fixture
def bucket() -> dict[str, str]:
    return {"bucket": f"b-{uuid.uuid4().hex[:8]}"}


@pytest.fixture
def run_agent(
    application: Application, stack: Description, endpoint: Endpoint, tmp_path: Path
) -> Iterator[Callable[..., None]]:
    """Runs the command with all tools, in a shell whose proxy is down and whose settings are for other servers."""
    shell = {
        "HOME": str(tmp_path),
        "RESCIND_DIRECTORY": str(stack.directory),
        "AWS_EC2_METADATA_DISABLED": "true",
        "HTTP_PROXY": "http://127.0.0.1:0",
        "TEMPORAL_NAMESPACE": "production",
        "TEMPORAL_TLS": "true",
        "PGSSLMODE": "verify-full",
    }

    def run(model: str, settings: dict[str, str], *flags: str) -> None:
        find_local_services.cache_clear()
        words = ("agent", "A bucket", "--model", model, "--task-queue", application.task_queue, *flags)
        result = invoke(starter.app, *words, environment=shell | settings)
        assert (result.code, endpoint.violations, endpoint.script) == (0, [], []), result.out + result.err

    yield run
    find_local_services.cache_clear()


def propose(tool: str, arguments: dict[str, str]) -> list[tuple[str, Any]]:
    return [("propose_plan", {"steps": [{"id": "bucket", "tool": tool, "arguments": arguments}]})]


@pytest.mark.parametrize("mode", ["plan", "loop"])
@pytest.mark.parametrize("provider", MODELS)
def test_client_reaches_goal_after_a_failed_step(
    provider, mode, run_agent, endpoint, bucket, application
) -> None:
    if mode == "plan":
        endpoint.script = [propose("s3.put_object", MISSING_BUCKET), propose("s3.create_bucket", bucket)]
        run_agent(MODELS[provider], endpoint.environment(), "--yes", "--continuations", "1")
    else:
        endpoint.script = [[("s3-put_object", MISSING_BUCKET)], [("s3-create_bucket", bucket)], OUTCOME]
        run_agent(MODELS[provider], endpoint.environment(), "--steps")
    assert bucket["bucket"] in application.world().buckets
    if marker := CACHE_MARKERS.get(provider):
        counts = [json.dumps(request).count(marker) for request in endpoint.requests]
        assert all(1 <= count <= 4 for count in counts), counts  # both providers reject a fifth


@pytest.mark.parametrize("model", ["azure:gpt-5.2", "google-cloud:gemini-3.1-pro-preview"])
def test_azure_and_vertex_are_asked_for_a_plan(model, run_agent, endpoint, bucket) -> None:
    keys = dict.fromkeys(["AZURE_OPENAI_API_KEY", "GOOGLE_API_KEY"], "none")
    urls = dict.fromkeys(["AZURE_OPENAI_ENDPOINT", "GOOGLE_VERTEX_BASE_URL"], endpoint.url)
    endpoint.script = [propose("s3.create_bucket", bucket)]
    run_agent(model, keys | urls | {"OPENAI_API_VERSION": "2025-04-01-preview"}, "--dry-run")


def test_bedrock_uses_the_profile_and_the_proxy(run_agent, endpoint, bucket, tmp_path: Path) -> None:
    """Nothing listens at the profile's address, so the request arrives only if the endpoint is used as the proxy."""
    folder, address = tmp_path / ".aws", endpoint.url.replace("127.0.0.1", "127.0.0.2")
    folder.mkdir()
    (folder / "config").write_text(f"[profile work]\nregion = us-west-2\nendpoint_url = {address}\n")
    (folder / "credentials").write_text("[work]\naws_access_key_id = mine\naws_secret_access_key = none\n")
    endpoint.script = [propose("s3.create_bucket", bucket)]
    run_agent(MODELS["bedrock"], {"AWS_PROFILE": "work", "HTTP_PROXY": endpoint.url}, "--dry-run")
    assert "Credential=mine/" in endpoint.authorization
    assert "/us-west-2/bedrock/" in endpoint.authorization
