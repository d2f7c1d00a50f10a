"""How long each failure of a model request is retried. A loop with a fake clock stands in for Temporal's retries."""

from dataclasses import replace
from itertools import chain, repeat
from types import SimpleNamespace

import pytest
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.testing import ActivityEnvironment

from embedded.scripted_model import HANG, Http
from rescind.planner._llm import request_draft
from rescind.plans import _model_retries

QUOTA = Http(
    429, '{"error": {"code": "insufficient_quota", "type": "insufficient_quota", "message": "Pay."}}'
)


@pytest.fixture
def retry(model, monkeypatch):
    """Give the answers in turn and then repeat the last. Return the attempts and the seconds until the end."""

    async def get_error(answer):
        model.answers = [answer] * 9
        timeout = 0 if answer == HANG else 60
        with pytest.raises(ApplicationError) as failed:
            await request_draft(
                "openai-chat:scripted",
                instructions="",
                prompt="a",
                schema={"type": "object"},
                timeout_seconds=timeout,
            )
        return failed.value

    async def run(*answers, seconds_each=0, limit=_model_retries._LONG_ATTEMPTS):
        errors = {answer: await get_error(answer) for answer in set(answers)}
        now, heartbeats, environment = 0, [()], ActivityEnvironment()
        environment.on_heartbeat = lambda *details: heartbeats.append(details)
        monkeypatch.setattr(_model_retries, "time", SimpleNamespace(time=lambda: now))

        async def fail(error):
            nonlocal now
            with _model_retries.limit_retries(5):
                now += seconds_each
                raise error

        policy = RetryPolicy(maximum_attempts=limit)
        for attempt, answer in enumerate(chain(answers, repeat(answers[-1])), 1):
            environment.info = replace(
                environment.info, attempt=attempt, retry_policy=policy, heartbeat_details=heartbeats[-1]
            )
            with pytest.raises(ApplicationError) as failed:
                await environment.run(fail, errors[answer])
            assert failed.value.category is ApplicationErrorCategory.BENIGN
            if failed.value.non_retryable or attempt == limit:
                break
            delay = failed.value.next_retry_delay
            now += delay.total_seconds() if delay else min(2 ** (attempt - 1), 30)
        return attempt, now

    return run


@pytest.mark.parametrize(
    "answers",
    [
        *([Http(status)] for status in (408, 429, 502, 503, 504, 505, 520, 522, 529, 530, 599)),
        [Http(429, wait="1")],
        [Http(429, wait="3600")],
        [HANG],
        [*[Http(429)] * 4, Http(500), Http(500), Http(429)],
    ],
)
async def test_busy_provider_is_retried_for_about_five_minutes(retry, answers):
    assert 270 <= (await retry(*answers))[1] <= 300


@pytest.mark.parametrize(
    ("answer", "attempts"),
    [(QUOTA, 5), (Http(500), 5), (Http(501), 5), (Http(400), 1), (Http(401), 1), (Http(403), 1)],
)
async def test_other_errors_get_no_more_attempts_after_a_step(retry, answer, attempts):
    assert await retry(answer) == await retry(answer, limit=5) == (attempts, 2 ** (attempts - 1) - 1)


@pytest.mark.parametrize(("patience", "attempts"), [(120, 3), (3_600, 2)])
async def test_timeout_is_retried_only_after_a_step(retry, patience, attempts):
    assert (await retry(HANG, seconds_each=patience))[0] == attempts
    assert (await retry(HANG, seconds_each=patience, limit=5))[0] == 1
