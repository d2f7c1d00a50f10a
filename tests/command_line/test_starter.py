"""starter.py as people use it: input from options and files, running stand-ins, and what it prints."""

import json
import signal
import uuid
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml

from embedded import Description, isolated
from embedded.world._aws import s3_client
from rescind import SagaReport
from tests.rescind.tools.fake_providers import FakeProviders, new_address
from tests.support.application import Application
from tests.support.forked import CommandResult, read_until
from tests.workflows.business import new_environment, new_trip
from tests.workflows.conftest import sandbox

__all__ = ["sandbox"]


@pytest.fixture
def name() -> str:
    """The name of an environment, order or trip that nothing else has."""
    return f"s-{uuid.uuid4().hex[:8]}"


@pytest.mark.release
@pytest.mark.parametrize(
    ("kind", "dump"), [("json", json.dumps), ("yaml", yaml.safe_dump)], ids=["json", "yaml"]
)
def test_provision_reads_input_from_file(
    application: Application, name: str, kind: str, dump: Any, tmp_path: Path
) -> None:
    file = tmp_path / f"{name}.{kind}"
    file.write_text(dump(new_environment(bucket={"bucket": name})))
    ran = application.provision("--file", str(file))
    assert ran.code == 0, ran
    assert name in application.world().buckets


@pytest.mark.release
def test_provision_with_failed_undo_names_step_and_exits_3(application: Application, name: str) -> None:
    """When a step can't be taken back, it is left, named as what is left, and the code is 3."""
    table = f"{name}_settings"
    up = f'CREATE TABLE "{table}" AS SELECT now() AS created'
    # Succeeds only in the trial, which shares the transaction of `up`.
    down = f'SELECT 1 / count(*) FROM "{table}" WHERE created = now(); DROP TABLE "{table}"'
    ran = application.provision("--name", name, "--up", up, "--down", down, "--webhook", "revoked")
    assert ran.code == 3, ran
    assert "NOT FULLY UNDONE" in ran.out
    assert "migrate#1" in ran.out
    assert f"public.{table}" in application.world().databases["app"].relations


def test_interrupted_starter_leaves_saga_that_worker_commits_once_approved(
    application: Application, name: str
) -> None:
    """Both programs are processes here, and the commands that the starter prints work."""
    words = ("provision", "--name", name, "--on", "ecs", "--task-queue", application.task_queue)
    approve, watch = f"approve provision-{name} --step notify#1", f"watch provision-{name}"
    with application.started("starter.py", *words) as starter:
        read_until(starter, f"python starter.py {approve}")
        starter.send_signal(signal.SIGINT)
        said, _ = starter.communicate()
    assert (starter.returncode, f"python starter.py {watch}" in said) == (130, True), said
    for command in (approve, watch):
        ran = application.run("starter.py", *command.split())
        assert ran.code == 0, ran
    assert f"env-{name}" in application.world().buckets


@pytest.mark.release
def test_finds_stand_ins(application: Application, stack: Description, name: str) -> None:
    """With an environment that names no server it uses the stand-ins that run in the folder, and says so."""
    bare = Application(isolated(application.environment, stack.directory))
    words = ("--name", name, "--pre-approve=chat.notify", "--on=ecs", "--task-queue", application.task_queue)
    ran = bare.run("starter.py", "provision", *words, RESCIND_DIRECTORY=str(stack.directory))
    assert ran.code == 0, ran
    assert f"Temporal: {stack.services['temporal'].address}" in ran.err
    assert f"local services in {stack.directory}" in ran.err
    assert stack.web_ui in ran.out


@pytest.mark.release
@pytest.mark.usefixtures("sandbox")
def test_non_empty_bucket_alerts_and_retry_deletes_it_once_emptied(
    application: Application, name: str
) -> None:
    """The bucket is not deleted and operations are alerted; once the file is gone, a retry takes the bucket away."""
    bucket, saga = f"env-{name}", f"provision-{name}"
    s3 = s3_client(application.environment["RESCIND_S3_ENDPOINT"])
    words = ("provision", "--name", name, "--on", "ecs", "--task-queue", application.task_queue)
    with application.started("starter.py", *words) as starter:
        read_until(starter, "waits for approval until")
        s3.put_object(Bucket=bucket, Key="notes.txt", Body=b"ours")
        assert application.starter("reject", saga, "--note", "not today").code == 0
        said, _ = starter.communicate()
    assert starter.returncode == 3, said
    desk = application.starter("unresolved", "--limit", "500").out
    assert saga in desk
    assert "conflict" in desk
    retried = application.starter("retry", saga, "create_bucket#1")
    assert retried.code == 3, retried
    assert "notes.txt" in retried.out
    s3.delete_object(Bucket=bucket, Key="notes.txt")
    retried = application.starter("retry", saga, "create_bucket#1", "--who", "anna")
    assert retried.code == 0, retried
    assert "undone: all applied steps were rolled back" in application.starter("show", saga).out
    world = application.world()
    assert bucket not in world.buckets
    told = [str(message.body.get("text")) for message in world.messages]
    alerts = [text for text in told if f"{saga} needs an operator" in text]
    assert len(alerts) == 1
    assert "notes.txt" in alerts[0]


@pytest.mark.release
@pytest.mark.parametrize(
    ("fault", "code", "text", "status", "mails"),
    [
        (None, 0, "all steps are applied", "confirmed", 1),
        (("mail.rcpt", "refuse"), 1, "550", "on_hold", 0),
        (("mail.end", "drop_after"), 3, "to=", "on_hold", 1),
    ],
    ids=["sent", "rejected", "in-doubt"],
)
async def test_order_exits_with_the_outcome_of_its_mail(
    application: Application, sandbox: FakeProviders, fault, code: int, text: str, status: str, mails: int
) -> None:
    order, customer, email = await sandbox.new_order("on_hold"), await sandbox.new_customer(), new_address()
    if fault:
        await sandbox.inject_fault(*fault, contains=email)
    words = ("--order", order, "--customer", customer, "--amount", "4200", "--email", email)
    ran = application.starter("order", *words, "--task-queue", application.task_queue)
    assert (ran.code, text in " ".join(ran.out.split())) == (code, True), ran
    assert (await sandbox.order(order))["status"] == status
    assert len(await sandbox.mails(email)) == mails


@pytest.mark.release
@pytest.mark.parametrize(("is_rejected", "code", "bookings"), [(False, 0, 1), (True, 1, 0)])
async def test_trip_from_file_is_booked_unless_hotel_rejects_it(
    application: Application, sandbox: FakeProviders, tmp_path: Path, is_rejected, code, bookings
) -> None:
    wanted, file = new_trip("Grand"), tmp_path / "trip.yaml"
    file.write_text(yaml.safe_dump(wanted.model_dump(mode="json")))
    if is_rejected:
        await sandbox.inject_fault("hotels.book", "refuse", contains=wanted.flight.passenger)
    ran = application.starter("trip", "--file", str(file), "--task-queue", application.task_queue)
    assert (ran.code, "refuses this call" in " ".join(ran.out.split())) == (code, is_rejected), ran
    for system in ("flights", "hotels"):
        assert len(await sandbox.list_active_bookings(system, wanted.flight.passenger)) == bookings


def trip(application: Application, name: str, *words: str) -> CommandResult:
    """Book a trip with a flight."""
    flight = ("--flight=LH123", "--day=2027-01-10", f"--traveller={name}", f"--email={name}@example.com")
    return application.starter(
        "trip", "--trip", name, *flight, *words, "--task-queue", application.task_queue
    )


@pytest.mark.release
async def test_trip_books_flight_and_two_rooms_and_exits_0(
    application: Application, sandbox: FakeProviders, name: str
) -> None:
    """Flight and two rooms are booked."""
    ran = trip(application, name, "--hotel", "Grand", "--hotel", "Plaza", "--nights", "2")
    assert ran.code == 0, ran
    assert len(await sandbox.list_active_bookings("flights", name)) == 1
    rooms = await sandbox.list_active_bookings("hotels", name)
    assert {room["hotel"] for room in rooms} == {"Grand", "Plaza"}


@pytest.mark.release
async def test_trip_with_hotel_in_doubt_names_booking_and_exits_3(
    application: Application, sandbox: FakeProviders, name: str
) -> None:
    """The message names the hotel, the guest and the key; a confirmed booking is cancelled."""
    await sandbox.inject_fault("blind.book", "drop_after", contains=name)
    ran = trip(application, name, "--blind-hotel", "Grand")
    assert ran.code == 3, ran
    said = "".join(ran.out.split())
    for word in ("NOTFULLYUNDONE", "Searchtherefor", "hotel=Grand", name, "rsc-"):
        assert word in said
    assert await sandbox.list_active_bookings("flights", name) == []

    assert all(f"python starter.py {verb} trip-{name}/" in ran.out for verb in ("confirm", "absent", "show"))
    (found,) = await sandbox.list_active_bookings("blind", name)
    booking = {"booking": found["reference"], "hotel": "Grand", "price": found["price"], "currency": "eur"}
    confirm = ("confirm", f"trip-{name}", "book_blind_stay#1", "--note", "found", "--result")
    assert application.starter(*confirm, "{}").code == 2
    assert application.starter(*confirm, json.dumps(booking | {"booking": "BOOKING"})).code == 2
    wrong = application.starter(*confirm, json.dumps(booking | {"booking": "REFERENCE"}))
    assert "`confirm` again" in " ".join(wrong.out.split()), wrong
    ran = application.starter(*confirm, json.dumps(booking))
    assert ran.code == 0, ran
    assert await sandbox.list_active_bookings("blind", name) == []


@pytest.mark.release
async def test_recovery_by_lookup_is_in_table_report_and_journal(
    application: Application, sandbox: FakeProviders, name: str
) -> None:
    """A room whose booking was never confirmed is found by its key; table, report and journal say that it was."""
    await sandbox.inject_fault("hotels.book", "drop_after", calls=None, contains=name)
    ran = trip(application, name, "--hotel", "Grand")
    assert ran.code == 0, ran
    assert len(await sandbox.list_active_bookings("hotels", name)) == 1
    shown = application.starter("show", f"trip-{name}", "--json")
    report = SagaReport.model_validate_json(shown.out)
    assert [step.recovered_by_lookup for step in report.steps] == [False, True, False]
    table = application.starter("show", f"trip-{name}")
    assert "recovered by lookup" in " ".join((ran.out + table.out).split())
    with psycopg.connect(application.environment["RESCIND_LEDGER_ADMIN_DSN"]) as connection:
        found = connection.execute(
            "select h.event, e.tool, e.state from rescind.history as h join rescind.effects as e "
            "on (e.saga, e.key) = (h.saga, h.body ->> 'key') "
            "where h.saga like %s and h.recovered_by_lookup and e.recovered_by_lookup",
            (f"%/trip-{name}/%",),
        ).fetchall()
    assert found == [("settle", "hotels.book_stay", "applied")]
