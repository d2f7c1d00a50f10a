"""A huge error is classified on its whole text, and only a masked beginning of it is shown."""

import logging

import pytest
from temporalio import activity
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import undoable
from rescind._core.contract import _errors
from rescind._core.contract._redaction import is_rescind_activity
from rescind._core.contract._sensitive import activity_secrets
from rescind._core.worker.runtime._failures import sanitize_error_messages
from rescind.evidence import REFUSED
from tests.rescind.adapters.steps.app import App, call, in_saga

PAGE = "<p>word</p>\n" * 100_000


async def test_huge_decline_is_classified_by_its_end_and_keeps_its_type_and_details(
    app: App, caplog: pytest.LogCaptureFixture
) -> None:
    calls = list[str]()

    @activity.defn
    async def charge() -> str:
        calls.append("charge")
        response = ApplicationError(f"{PAGE}code=card_declined", "request 7", type="Response")
        raise ApplicationError("the charge failed", 402, type="PaymentError") from response

    @activity.defn
    async def refund(payment: str) -> None:
        calls.append("refund")

    def classify(error: BaseException):
        return REFUSED if str(error.__cause__).endswith("code=card_declined") else None

    async def order() -> list:
        with pytest.raises(ActivityError) as raised:
            await call(charge)
        chain = [raised.value.cause, raised.value.cause.cause]
        return [[each.type, *each.details, len(each.message) < 5_000] for each in chain]

    undoable(
        charge, undo=refund, creates=True, idempotent=True, undo_idempotent=True, classify_error=classify
    )
    with caplog.at_level(logging.WARNING):
        async with app.serve(charge, refund):
            seen = await app.run(in_saga(order))
    assert (seen, calls) == ([["PaymentError", 402, True], ["Response", "request 7", True]], ["charge"])
    assert 4_000 < len(caplog.text) < 20_000


def test_huge_error_is_masked_to_its_end_before_an_interceptor_can_log_it() -> None:
    with is_rescind_activity.set(True), pytest.raises(ConnectionError) as raised, sanitize_error_messages():
        raise ConnectionError(f"{PAGE}https://shop:PLANTED@billing")
    assert str(raised.value) == f"{PAGE}https://shop:•••@billing"


@pytest.mark.parametrize(
    "quoted",
    [
        "QQQQ worker's key",
        "QQQQ sensitive value",
        "[input_value=QQQQ QQQQ, input_type=str]",
        "https://shop:QQQQ@QQQQ@billing",
        "https://QQQQ_QQQQ_1@git",
        "https://billing?api_key=QQQQ=QQQ/+QQ",
        "postgresql://db?password=QQQQ",
    ],
)
def test_cut_shows_no_part_of_a_secret_that_it_splits(quoted: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The long token before the secret shrinks to a mask, which brings the cut into view."""
    monkeypatch.setenv("BILLING_API_KEY", "QQQQ worker's key")
    for kept in range(len(quoted) + 1):
        before = "?token=".ljust(_errors._MAX_MASKED_CHARS - kept - 1, "t")
        with is_rescind_activity.set(True), activity_secrets.set({"QQQQ sensitive value"}):
            shown = _errors.truncate_and_escape(f"{before} {quoted} {'.' * 100}")
        assert shown.startswith("?token=••• ")
        assert shown.endswith("more characters are left out)")
        assert "Q" not in shown


def test_search_for_credentials_reads_only_the_beginning_of_a_huge_text(monkeypatch) -> None:
    searched = list[int]()
    monkeypatch.setattr(_errors, "mask_quoted_passwords", lambda text: searched.append(len(text)) or text)
    shown = _errors.mask_log_text(PAGE)
    assert shown == f"{PAGE[:4_000]} ({len(PAGE) - 4_000} more characters are left out)"
    assert (_errors.truncate_and_escape(shown), max(searched)) == (shown, _errors._MAX_MASKED_CHARS)
