"""Sends single model requests through pydantic-ai and classifies their errors.

Only pydantic-ai's model layer is used. Its tool loop would run steps outside the saga, and Temporal already handles
retries. The base URL comes only from the environment, so workflow input cannot send an API key to another endpoint.
"""

import asyncio
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta
from typing import Any

from pydantic import JsonValue
from pydantic_ai import Agent, CachePoint, ModelSettings, StructuredDict, ToolOutput, capture_run_messages
from pydantic_ai.exceptions import (
    ModelAPIError,
    ModelConnectionError,
    ModelHTTPError,
    ModelQuotaExceededError,
    ModelRateLimitError,
    ModelUnavailableError,
    UnexpectedModelBehavior,
    UserError,
)
from pydantic_ai.models import DEFAULT_HTTP_TIMEOUT, Model, infer_model
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory

from rescind._core.contract._errors import RescindError, truncate_text
from rescind._core.contract._redaction import redact_secrets_in_text
from rescind._core.protocol._payloads import is_permanent_status
from rescind.parsing import Unreadable
from rescind.parsing._document import parse_document
from rescind.planner._constants import MODEL_FAILED, MODEL_NOT_READY
from rescind.plans._model_retries import MAX_DELAY, ProviderBusyError

_MAX_ERROR_CHARS = 300
_MAX_PROSE_CHARS = 2_000
_BUSY_CLIENT_STATUSES = frozenset({408, 429})
_FIRST_GATEWAY_STATUS = 502
"""Gateways report an outage with statuses of their own, such as Cloudflare's 520, so every higher one counts too."""

_CONFIG_ERROR_STATUSES = frozenset({401, 403, 404})


class NotReady(RescindError):
    """The model is not configured correctly. The message names the setting to fix."""


class InvalidModelResponseError(RescindError):
    """The model's response is malformed or lacks the expected tool call."""


def require_ready(model: str) -> None:
    """Verify that this process is configured for the model, without sending a request.

    Raises:
        NotReady: The model name is invalid, or its client library or API key is missing.
    """
    _create_model(model)


@asynccontextmanager
async def open_model_client(name: str, timeout_seconds: float) -> AsyncGenerator[Model]:
    """Yield a model client, limit the block's duration, and convert errors raised in it.

    Raises:
        InvalidModelResponseError: The client could not parse the response.
        ApplicationError: With type `ModelNotReady` or `ModelFailed`; retryable if the error is transient.
    """
    try:
        # The first call imports the provider's client. That must not block heartbeats or count toward the timeout.
        model = await asyncio.to_thread(_create_model, name)
        async with asyncio.timeout(timeout_seconds), model as client:
            yield client
    except NotReady as error:
        raise _make_not_ready_error(str(error)) from None
    except TimeoutError:
        message = f"{name} did not respond within {timeout_seconds:g} seconds"
        raise make_model_error(message, retryable=False, is_busy=True) from None
    except ModelHTTPError as error:
        raise _classify_http_error(name, error) from None
    except ModelAPIError as error:
        message = f"The request to {name} failed: {_redact_and_shorten(error)}"
        raise make_model_error(message, is_busy=_is_busy(error)) from None
    except UnexpectedModelBehavior as error:
        raise InvalidModelResponseError(_redact_and_shorten(error.__cause__ or error)) from None
    except UserError as error:
        raise _make_not_ready_error(_redact_and_shorten(error)) from None


def build_model_settings(timeout_seconds: float, *, is_conversation: bool) -> ModelSettings:
    """Turn on prompt caching, and keep the client's own timeout from ending a longer wait."""
    settings = ModelSettings(cache={"messages": is_conversation})
    if timeout_seconds > DEFAULT_HTTP_TIMEOUT:
        settings["timeout"] = timeout_seconds + 1
    return settings


async def request_draft(
    model: str,
    *,
    instructions: str,
    prompt: str,
    schema: dict[str, Any],
    timeout_seconds: float,
    prefix: str = "",
) -> dict[str, JsonValue]:
    """Return the model's unvalidated draft, which may not match `schema`. See `open_model_client` for errors.

    This sends exactly one request, because the workflow asks for corrections. `prefix` is the beginning of the user
    message that other requests share.
    """
    output = ToolOutput(
        StructuredDict(schema), name="propose_plan", description="Propose the plan.", strict=False
    )
    settings = build_model_settings(timeout_seconds, is_conversation=False)
    async with open_model_client(model, timeout_seconds) as client:
        agent = Agent(client, output_type=output, instructions=instructions, retries=0)
        # Some OpenAI-compatible servers accept only a plain string.
        needs_marker = prefix and client.profile.get("supports_cache")
        with _quote_prose():
            result = await agent.run(
                [prefix, CachePoint(), prompt] if needs_marker else prefix + prompt, model_settings=settings
            )
    for call in result.response.tool_calls:
        if isinstance(call.args, str):
            _reject_duplicate_keys(call.args)
    draft: dict[str, JsonValue] = dict(result.output)
    if draft.get("steps") == [] and not draft.get("declined") and (words := result.response.text):
        draft["declined"] = _redact_and_shorten(words, _MAX_PROSE_CHARS)
    return draft


@contextmanager
def _quote_prose() -> Generator[None]:
    """Report an answer without a tool call in the model's own words, which are often a question."""
    with capture_run_messages() as messages:
        try:
            yield
        except UnexpectedModelBehavior:
            for message in messages:
                if message.kind == "response" and message.text and not message.tool_calls:
                    words = _redact_and_shorten(message.text, _MAX_PROSE_CHARS)
                    raise InvalidModelResponseError(f'the model wrote "{words}"') from None
            raise


def _reject_duplicate_keys(arguments: str) -> None:
    """Reject duplicate keys, of which the client silently keeps the last."""
    try:
        parse_document(arguments, is_json=True)
    except Unreadable as error:
        raise InvalidModelResponseError(_redact_and_shorten(error)) from None


def _create_model(name: str) -> Model:
    if ":" not in name:  # excludes pydantic-ai's `test` model, which fabricates responses
        raise NotReady(f"Invalid model name {name!r}. Use provider:name, such as openai:gpt-5.2")
    try:
        model = infer_model(name)
    except Exception as error:  # noqa: BLE001  (each provider raises its own type for missing configuration)
        raise NotReady(f"Cannot use {name}: {_redact_and_shorten(error)}") from None
    client = getattr(model, "client", None)
    if hasattr(client, "max_retries"):
        setattr(client, "max_retries", 0)  # noqa: B010  (the type is provider-specific; Temporal handles retries)
    return model


def _classify_http_error(model: str, error: ModelHTTPError) -> ApplicationError:
    code = error.status_code
    if code in _CONFIG_ERROR_STATUSES:
        reason = "unknown model or URL" if code == 404 else "the API key was rejected"
        if code == 403 and error.body:  # a valid key may lack access to the model or the region
            reason += f" or lacks access ({_redact_and_shorten(error.body)})"
        message = f"{model} returned HTTP {code}: {reason}. Check the model name, API key and base URL"
        return _make_not_ready_error(message)
    wait = (error.headers or {}).get("retry-after", "")
    return make_model_error(
        f"{model} returned HTTP {code}: {_redact_and_shorten(error.body or 'no body')}",
        retryable=not is_permanent_status(code),
        is_busy=_is_busy(error),
        delay=timedelta(seconds=min(float(wait), MAX_DELAY.total_seconds())) if wait.isdecimal() else None,
    )


def _is_busy(error: ModelAPIError) -> bool:
    if isinstance(error, ModelQuotaExceededError):  # OpenAI reports an empty account as HTTP 429
        return False
    if isinstance(error, ModelRateLimitError | ModelUnavailableError | ModelConnectionError):
        return True
    return isinstance(error, ModelHTTPError) and _is_busy_status(error.status_code)


def _is_busy_status(status: int) -> bool:
    return status in _BUSY_CLIENT_STATUSES or status >= _FIRST_GATEWAY_STATUS


def make_model_error(
    message: str, *, retryable: bool = True, is_busy: bool = False, delay: timedelta | None = None
) -> ApplicationError:
    """Return the error of a failed request. It is benign, because the worker would log a traceback to the terminal."""
    return (ProviderBusyError if is_busy else ApplicationError)(
        message,
        type=MODEL_FAILED,
        non_retryable=not retryable,
        next_retry_delay=delay,
        category=ApplicationErrorCategory.BENIGN,
    )


def _make_not_ready_error(message: str) -> ApplicationError:
    return ApplicationError(
        message, type=MODEL_NOT_READY, non_retryable=True, category=ApplicationErrorCategory.BENIGN
    )


def _redact_and_shorten(error: object, limit: int = _MAX_ERROR_CHARS) -> str:
    """Reduce an error to one short line without secrets, because it is stored in the workflow history."""
    return truncate_text(redact_secrets_in_text(" ".join(str(error).split())), limit)
