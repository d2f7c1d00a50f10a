"""The mail tool against a real SMTP server: what is proven at each stage, and the correction."""

import socket
from typing import Any

import aiosmtplib
import pytest
from pydantic import ValidationError
from temporalio.testing import ActivityEnvironment

from activities.settings import Settings
from rescind import NEW, Grade, Receipt, RecordState, Repeat
from rescind._core.protocol._payloads import StepRef
from rescind._core.worker.lookup._settle import create_generic_settle_activity
from rescind.evidence import Refused, Unproven, classify_error
from rescind.evidence._classification import AttemptOutcome
from rescind.testing._harness import CrashPoint
from rescind.tools.smtp import SEND_EMAIL, Email, SendEmail, SentUnproven, correct_email, send_email
from rescind.tools.smtp._client import build_message_id
from tests.rescind.tools.attempts import open_step
from tests.rescind.tools.fake_providers import (
    FakeProviders,
    make_call,
    new_address,
    pause_timeouts_until,
    timeouts_for,
)

# The sandbox says no as 550, "later" as 451, "too many" as 421.
BEFORE = [
    (stage, fault, AttemptOutcome.REFUSED if fault == "refuse" else AttemptOutcome.NOTHING)
    for stage in ("mail.from", "mail.rcpt", "mail.data")
    for fault in ("refuse", "unavailable", "throttled", "drop_before", "hang", "garbage")
]


async def test_sent_and_corrected(sandbox: FakeProviders) -> None:
    """The Message-ID is made of the key; the correction answers the mail and has one of its own."""
    to = new_address()
    call = make_call(SendEmail(to=to, subject="50 % · 日本", text="Grüße\n.\nend", correction="Not so."))
    result = await send_email(call)
    (mail,) = await sandbox.mails(to)
    assert mail["message_id"] == result.message_id == build_message_id(call.key)
    assert mail["subject"] == "50 % · 日本"
    assert mail["text"].splitlines() == ["Grüße", ".", "end"]
    undone = await correct_email(Receipt(call=call, result=result))
    assert undone.grade is Grade.RESIDUE
    _, correction = await sandbox.mails(to)
    assert correction["message_id"] == build_message_id(call.undo_key)
    assert correction["headers"]["In-Reply-To"] == result.message_id
    assert correction["text"].strip() == "Not so."


async def test_default_correction_quotes_original_subject(sandbox: FakeProviders) -> None:
    """It names the mail's subject."""
    call = make_call(SendEmail(to=new_address(), subject="Booked", text="x"))
    await correct_email(Receipt(call=call, result=Email(message_id="<a@b>", to=call.request.to)))
    (correction,) = await sandbox.mails(call.request.to)
    assert "“Booked” no longer applies" in correction["text"]


@pytest.mark.parametrize(("stage", "fault", "outcome"), BEFORE)
async def test_before_the_message(
    sandbox: FakeProviders, stage: str, fault: str, outcome: AttemptOutcome
) -> None:
    """Nothing was sent: for good with a 5xx, for now with anything else; the server's words are kept."""
    call = make_call(SendEmail(to=new_address(), subject="x", text="x"))
    await sandbox.inject_fault(stage, fault)
    with timeouts_for(fault), pytest.raises(Exception, match="Nothing was sent") as failed:
        await send_email(call)
    assert classify_error(failed.value, SEND_EMAIL.proves).outcome is outcome
    assert await sandbox.mails(call.request.to) == []


@pytest.mark.parametrize(
    ("fault", "outcome"),
    [
        ("refuse", AttemptOutcome.REFUSED),
        ("unavailable", AttemptOutcome.NOTHING),
        ("error_after", AttemptOutcome.NOTHING),
    ],
)
async def test_rejection_at_end_of_data_reports_nothing_sent(
    sandbox: FakeProviders, fault: str, outcome: AttemptOutcome
) -> None:
    """The server must not deliver the mail then, so nothing was sent."""
    call = make_call(SendEmail(to=new_address(), subject="x", text="x"))
    await sandbox.inject_fault("mail.end", fault)
    with pytest.raises(Exception, match=r"rejected the email: .* Nothing was sent") as failed:
        await send_email(call)
    assert classify_error(failed.value, SEND_EMAIL.proves).outcome is outcome
    assert await sandbox.mails(call.request.to) == []


@pytest.mark.parametrize(
    ("fault", "arrives"),
    [("drop_before", False), ("hang", False), ("drop_after", True), ("hang_after", True), ("garbage", True)],
)
async def test_missing_reply_at_end_of_data_leaves_outcome_unknown(
    sandbox: FakeProviders, fault: str, *, arrives: bool
) -> None:
    """It is unknown whether the mail arrives, and the error says what to look for."""
    call = make_call(SendEmail(to=new_address(), subject="x", text="x"))
    await sandbox.inject_fault("mail.end", fault)
    with timeouts_for(fault), pytest.raises(SentUnproven, match=call.key) as failed:
        await send_email(call)
    assert classify_error(failed.value, SEND_EMAIL.proves).outcome is AttemptOutcome.UNKNOWN
    assert len(await sandbox.mails(call.request.to)) == arrives
    assert isinstance(failed.value.__cause__, aiosmtplib.SMTPException)


async def test_send_succeeds_with_slow_reply_at_end_of_data(
    sandbox: FakeProviders, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server has longer for that than for anything else, since it has the mail all the while."""
    call = make_call(SendEmail(to=new_address(), subject="x", text="x"))
    monkeypatch.setenv("RESCIND_HTTP_SECONDS", "0.2")
    await sandbox.inject_fault("mail.end", "slow", seconds=2)
    with pause_timeouts_until("slow"):
        assert (await send_email(call)).message_id == build_message_id(call.key)
    # See RFC 5321, 4.5.3.2.6.
    assert SEND_EMAIL.timeout.total_seconds() > Settings.model_fields["mail_seconds"].default >= 600


async def test_unconfirmed_correction_raises_unproven_with_undo_key(sandbox: FakeProviders) -> None:
    """It may arrive, so nobody sends it again by himself: the words say what to look for."""
    call = make_call(SendEmail(to=new_address(), subject="x", text="x"))
    result = await send_email(call)
    await sandbox.inject_fault("mail.end", "drop_after")
    with pytest.raises(Unproven, match=call.undo_key):
        await correct_email(Receipt(call=call, result=result))


@pytest.mark.parametrize("extensions", [True, False])
async def test_text_with_umlauts(sandbox: FakeProviders, *, extensions: bool) -> None:
    """It arrives whole, also by a server that knows no more than seven bits."""
    call = make_call(SendEmail(to=new_address(), subject="Grüße", text="“Grüße”\n.\n.."))
    if not extensions:
        await sandbox.inject_fault("mail.ehlo", "refuse")
    await send_email(call)
    (mail,) = await sandbox.mails(call.request.to)
    assert (mail["subject"], mail["text"].splitlines()) == ("Grüße", ["“Grüße”", ".", ".."])


@pytest.mark.parametrize(
    ("to", "envelope"),
    [
        ("jörg.{}@example.com", "jörg.{}@example.com"),
        ("{}@exämple.com", "{}@xn--exmple-cua.com"),
        ("o'brien+{}@example.com", "o'brien+{}@example.com"),
    ],
)
async def test_non_ascii_address_is_delivered_if_server_supports_it(
    sandbox: FakeProviders, to: str, envelope: str
) -> None:
    """The mail goes to it; where the server can't take its letters, nothing is sent, for good."""
    name = new_address().partition("@")[0]
    call = make_call(SendEmail(to=to.format(name), subject="Grüße", text="Grüße"))
    await send_email(call)
    (mail,) = await sandbox.mails(envelope.format(name))
    assert (mail["subject"], mail["text"].strip()) == ("Grüße", "Grüße")
    await sandbox.inject_fault("mail.ehlo", "refuse")
    if envelope.isascii():
        await send_email(call)
    else:
        with pytest.raises(Refused, match="Nothing was sent"):
            await send_email(call)


@pytest.mark.parametrize(
    ("to", "subject"),
    [
        ("a(b)@example.com", "x"),
        ("sales:joe@example.com", "x"),
        ("x[1]@example.com", "x"),
        ("a..b@example.com", "x"),
        ("a\u202eb@example.com", "x"),
        ("a@example.com", "x\u2028Bcc: b@example.com"),
        ("a@example.com", "x\x1b[2K"),
    ],
)
async def test_invalid_address_or_subject_is_rejected_and_nothing_sent(
    sandbox: FakeProviders, to: str, subject: str
) -> None:
    """A new request with it is refused; one that is on record stays readable, and nothing is sent for it."""
    given = {"to": to, "subject": subject, "text": "x"}
    with pytest.raises(ValidationError, match="Value error"):
        SendEmail.model_validate(given, context=NEW)
    with pytest.raises(Refused, match="Nothing was sent"):
        await send_email(make_call(SendEmail(**given)))
    assert await sandbox.mails("a@example.com") == []


async def test_settle_after_worker_crash_marks_email_in_doubt_immediately(sandbox: FakeProviders) -> None:
    """The server may take ten minutes for its answer, which nobody hears: a person is asked at once, and not then."""
    async with open_step(
        SEND_EMAIL, SendEmail(to=new_address(), subject="x", text="x"), sandbox.environment
    ) as step:
        assert await step.run_with_crash(CrashPoint.AFTER_CALL, step.run_attempt)
        order = StepRef(**step.params.model_dump(exclude={"request", "approval", "asked"}))
        answer = await ActivityEnvironment().run(create_generic_settle_activity(step.runtime), order)
    assert answer.state is RecordState.IN_DOUBT


async def test_it_is_never_sent_twice() -> None:
    """SMTP can't be asked whether a mail was sent, so a mail of which that is unknown is not sent again."""
    assert SEND_EMAIL.repeats is Repeat.NEVER
    assert SEND_EMAIL.lookup is None


@pytest.mark.parametrize("is_resolved", [True, False], ids=["refused", "unknown host"])
async def test_smtp_connection_failure_is_classified_as_no_effect(
    sandbox: FakeProviders, monkeypatch: pytest.MonkeyPatch, closed_address: str, is_resolved: bool
) -> None:
    """Nothing happened, and may later."""
    resolve = socket.getaddrinfo

    def resolve_other_hosts(host: str, *args: Any, **options: Any) -> Any:
        if host == "mail.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_other_hosts)
    monkeypatch.setenv("RESCIND_SMTP", closed_address if is_resolved else "mail.invalid:25")
    with pytest.raises(Exception, match="Nothing was sent") as failed:
        await send_email(make_call(SendEmail(to=new_address(), subject="x", text="x")))
    assert classify_error(failed.value, None).outcome is AttemptOutcome.NOTHING
