"""Telling operations: the words, and once by chat whatever becomes of an attempt."""

import dataclasses

import pytest
from aiosmtplib import SMTPException
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from activities.chat import LONGEST, post_plain_text
from activities.operations import (
    ALERTS,
    OperationsMail,
    alerts,
    format_notice,
    tell_operations_by_chat,
    tell_operations_by_mail,
)
from rescind import FailureNotice, Grade, Outcome, RecordState, Restoration, SagaReport, StepReport
from rescind._core.protocol._report import CompensationStatus
from rescind.reconciliation import Alert, Question, Severity
from tests.rescind.tools.fake_providers import FakeProviders, new_address

NOTICE = FailureNotice(
    reference="Trip 17",
    key="rsc-17",
    report=SagaReport(
        saga="trip-17/run",
        outcome=Outcome.INCOMPLETE,
        failed_at="send_email#1",
        error="451 try later",
        steps=[
            StepReport(
                step="book_flight#1",
                tool="flights.book",
                summary="flights.book flight=LH123",
                state=RecordState.UNDONE,
                restoration=Restoration(grade=Grade.RESIDUE, detail="12.00 EUR are kept"),
            ),
            StepReport(
                step="send_email#1",
                tool="email.send",
                summary="email.send to=ada",
                state=RecordState.IN_DOUBT,
                compensation=CompensationStatus.FAILED,
                error="look in email for the key rsc-9",
            ),
        ],
    ),
)


@pytest.fixture
def address(sandbox: FakeProviders, monkeypatch: pytest.MonkeyPatch) -> str:
    """An operations address that no other test uses."""
    monkeypatch.setenv("RESCIND_OPERATIONS_ADDRESS", address := new_address())
    return address


async def posted(sandbox: FakeProviders, key: str) -> int:
    return sum(key in str(each["body"]["text"]) for each in await sandbox.get("/messages"))


def environment(*heartbeat: str) -> ActivityEnvironment:
    made = ActivityEnvironment()
    made.info = dataclasses.replace(made.info, heartbeat_details=list(heartbeat))
    return made


def notice(key: str) -> FailureNotice:
    return NOTICE.model_copy(update={"key": key})


def test_notice_lists_reference_error_and_step_outcomes() -> None:
    """The case, the original error, each step's outcome with its residue, and what a person has to look for."""
    words = format_notice(NOTICE)
    for part in (
        "Trip 17",
        "NOT fully undone",
        "send_email#1 failed: 451 try later",
        "12.00 EUR are kept",
        "rsc-9",
    ):
        assert part in words


async def test_words_of_others(sandbox: FakeProviders, address: str) -> None:
    """They stay text in chat and mail: they call nobody, are no link and no markup, and hide nothing."""
    key, error = new_address(), "<!channel> <b>a & b</b> *x*\x1b[2K\u202e"
    report = NOTICE.report.model_copy(update={"error": error})
    told = NOTICE.model_copy(update={"key": key, "report": report})
    await environment().run(tell_operations_by_chat, told)
    await environment().run(tell_operations_by_mail, told)
    bodies = [each["body"] for each in await sandbox.get("/messages")]
    (body,) = [each for each in bodies if key in each["text"]]
    assert "&lt;!channel&gt; &lt;b&gt;a &amp; b&lt;/b&gt; *x*\\u001b[2K\\u202e" in body["text"]
    assert body["mrkdwn"] is False
    (mail,) = await sandbox.mails(address)
    assert "<!channel> <b>a & b</b> *x*\\u001b[2K\\u202e" in mail["text"]


async def test_overlong_chat_text_is_truncated_at_character_boundary(sandbox: FakeProviders) -> None:
    """It is cut off between two characters, however they are written."""
    mark = new_address()
    await post_plain_text("ops", f"{mark}{'&' * LONGEST}")
    bodies = [each["body"] for each in await sandbox.get("/messages")]
    (text,) = [each["text"] for each in bodies if mark in each["text"]]
    assert LONGEST - len("&amp;") < len(text) <= LONGEST
    assert text.endswith("&amp;")


@pytest.mark.parametrize(
    ("webhook", "address", "channels"),
    [
        (None, None, []),
        ("ops", None, ["chat"]),
        (None, "a@example.com", ["mail"]),
        ("ops", "a@example.com", ["chat", "mail"]),
    ],
)
def test_by_what_a_worker_reaches_somebody(
    monkeypatch: pytest.MonkeyPatch, webhook: str | None, address: str | None, channels: list[str]
) -> None:
    """Only by what it was told an address of, so that it can say when it reaches nobody."""
    for name, value in (("RESCIND_OPERATIONS_WEBHOOK", webhook), ("RESCIND_OPERATIONS_ADDRESS", address)):
        if value:
            monkeypatch.setenv(name, value)
        else:
            monkeypatch.delenv(name, raising=False)
    assert [channel.name for channel in alerts()] == channels


async def test_email_with_unknown_outcome_is_not_resent(sandbox: FakeProviders, address: str) -> None:
    """Neither a failure notice nor an alert that has reminders is sent again."""
    await sandbox.inject_fault("mail.end", "drop_after", calls=2)
    with pytest.raises(ApplicationError) as refused:
        await environment().run(tell_operations_by_mail, NOTICE)
    assert refused.value.non_retryable
    alert = Alert(key=new_address(), number=1, severity=Severity.HIGH, reference="Trip 17", total=1)
    for channel in ALERTS:
        await environment().run(channel.send, alert)
    assert len(await sandbox.mails(address)) == 2


@pytest.mark.parametrize("number", [1, 0], ids=["sent once", "all-clear"])
async def test_unconfirmed_email_is_retried_if_no_reminder_follows(
    sandbox: FakeProviders, address: str, number: int
) -> None:
    await sandbox.inject_fault("mail.end", "drop_after")
    findings = [Question(key="second-undo", what="refunded twice", world="", to_do="")] * number
    alert = Alert(
        key="rsc-17", number=number, severity=Severity.HIGH, reference="17", saga="17/run", questions=findings
    )
    with pytest.raises(SMTPException):
        await environment().run(OperationsMail().send, alert)


async def test_chat_retry_after_posting_heartbeat_does_not_post_again(sandbox: FakeProviders) -> None:
    """A later one that finds the word of it does not post again."""
    said: list[object] = []
    first = environment()
    first.on_heartbeat = said.append
    key = new_address()
    await first.run(tell_operations_by_chat, notice(key))
    assert said == ["posting"]
    with pytest.raises(ApplicationError, match="not posted again") as refused:
        await environment("posting").run(tell_operations_by_chat, notice(key))
    assert refused.value.non_retryable
    assert await posted(sandbox, key) == 1


async def test_lost_chat_response_raises_non_retryable_error(sandbox: FakeProviders) -> None:
    """It is not tried again."""
    key = new_address()
    await sandbox.inject_fault("chat.post", "drop_after", contains=key)
    with pytest.raises(ApplicationError) as failed:
        await environment().run(tell_operations_by_chat, notice(key))
    assert failed.value.non_retryable
    assert await posted(sandbox, key) == 1


async def test_repeated_notice_email_has_same_message_id(sandbox: FakeProviders, address: str) -> None:
    """A repeated one has the same Message-ID."""
    for _ in range(2):
        await environment().run(tell_operations_by_mail, NOTICE)
    assert len({mail["message_id"] for mail in await sandbox.mails(address)}) == 1


async def test_sweep_finding_is_posted_and_emailed_with_details(sandbox: FakeProviders, address: str) -> None:
    """It is posted and mailed with what happened, how the world is, and what to do."""
    question = Question(
        key="many-gone", what="40 of 41 are gone", world="nothing was undone", to_do="look at it"
    )
    alert = Alert(
        key=new_address(),
        number=1,
        severity=Severity.HIGH,
        reference="the sweeper of the namespace default",
        total=1,
        questions=[question],
    )
    for channel in ALERTS:
        await channel.send(alert)
    assert await posted(sandbox, alert.key) == 1
    (mail,) = await sandbox.mails(address)
    assert mail["subject"].strip() == alert.headline
    assert (
        alert.headline == "HIGH: the sweeper of the namespace default needs an operator: 1 finding unresolved"
    )
    text = "\n".join(mail["text"].splitlines())
    assert "- 40 of 41 are gone\n  state: nothing was undone\n  action: look at it" in text


async def test_nothing_is_sent_without_configured_channel(
    sandbox: FakeProviders, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("RESCIND_OPERATIONS_WEBHOOK", raising=False)
    monkeypatch.delenv("RESCIND_OPERATIONS_ADDRESS", raising=False)
    key = new_address()
    for tell in (tell_operations_by_chat, tell_operations_by_mail):
        await environment().run(tell, notice(key))
    for channel in ALERTS:
        await channel.send(Alert(key=key, number=1, severity=Severity.HIGH, reference="Trip 17", total=1))
    assert await posted(sandbox, key) == 0
