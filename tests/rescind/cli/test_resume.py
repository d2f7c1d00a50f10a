"""`resume` continues a saga past its pivot, judged by the provider's books.

The rules for the reset point and for refusals are tables in `resume/test_reset_point.py` and
`test_reset_plan.py`. `resume/record_resets.py` records the histories of some of these tests.
"""

import asyncio
import json
import threading
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import SetWorkerDeploymentCurrentVersionRequest
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.exceptions import ActivityError, ApplicationError, ChildWorkflowError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import WorkerDeploymentConfig
from temporalio.workflow import ParentClosePolicy

from rescind import Risk, Saga, get_saga_report, idempotency_key, undoable, undoable_remote
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind.ledger import Ledger, install
from tests.rescind.adapters.steps.app import BODIES, App, RunBody, call, get_outcome, pause, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.cli.views import Views
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import eventually, until
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import point_at
from tests.support.databases import create_database

pytestmark = [pytest.mark.ci, pytest.mark.one_case]

BOOKS: defaultdict[str, dict[str, str]] = defaultdict(dict)
"""What each workflow has had done, by idempotency key."""
BROKEN: dict[str, str] = {}
"""The type of the error with which a workflow's labels fail."""
RELEASES: dict[str, asyncio.Event] = {}


async def book(what: str) -> str:
    order = activity.info().workflow_id
    BOOKS[order][idempotency_key()] = what
    if release := RELEASES.get(f"{order} {what}"):
        await release.wait()
    return what


@activity.defn
async def take_payment(reference: str) -> str:
    return await book("pay")


@activity.defn
async def buy_postage(address: str) -> str:
    if error := "Declined" if address == "wrong" else BROKEN.get(activity.info().workflow_id):
        raise ApplicationError("no label", type=error)
    return await book("label")


@activity.defn
async def send_letter(what: str, reference: str) -> str:
    return await book(what)


@activity.defn
async def call_courier(reference: str) -> None:
    books = BOOKS[activity.info().workflow_id]
    books[str(len(books))] = "courier"


@activity.defn
async def read_street() -> str:
    return "wrong" if activity.info().workflow_id in BROKEN else "right"


@activity.defn
async def invoke_model_activity() -> None:
    """Has the name of an agent framework's model request."""


@activity.defn
async def grant_credit() -> None:
    await call_courier("")


@activity.defn
async def book_van() -> None:
    await book("van")


@activity.defn
async def cancel_van() -> None:
    if BROKEN.get(activity.info().workflow_id) == "DepotClosed":
        raise ApplicationError("the depot is closed", non_retryable=True)
    await book("no van")


async def find_postage() -> str | None:
    return next((books[key] for books in BOOKS.values() if (key := idempotency_key()) in books), None)


STEPS = [take_payment, buy_postage, send_letter, call_courier]
undoable(book_van, undo=cancel_van, idempotent=True, undo_idempotent=True, creates=True)
undoable(take_payment, undo=None, risk=Risk.HIGH, idempotent=True)
undoable(send_letter, undo=None, risk=Risk.HIGH, idempotent=True)
undoable(
    buy_postage,
    undo=None,
    risk=Risk.HIGH,
    idempotent=True,
    lookup=find_postage,
    lookup_by_key=True,
    rejected=["Declined"],
)
undoable_remote(call_courier, undo=None, risk=Risk.HIGH, idempotent=False)


@pytest.fixture(scope="module")
async def views(stack_environment: dict[str, str]) -> AsyncIterator[Views]:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    app = App(address, await new_namespace(address, "resume"), dsn)
    with point_at(address, app.namespace, dsn):
        async with (
            app.serve(
                *STEPS,
                read_street,
                invoke_model_activity,
                grant_credit,
                book_van,
                cancel_van,
                cache=100,
                operations=True,
                alerts=[inbox],
            ),
            Ledger(dsn, connections=2) as ledger,
        ):
            yield Views(app, ledger, None, inbox)


def fresh() -> str:
    return f"{workflow.uuid4()} {workflow.now()}"


async def label() -> None:
    await call(buy_postage, fresh(), retry_policy=retries(1))


async def start_order(views, *rest, error=None, **options):
    """Start a saga that takes a payment, unless the customer has signalled, and then runs the functions in `rest`."""

    async def body() -> None:
        if error and not workflow.unsafe.is_replaying():
            BROKEN[workflow.info().workflow_id] = error
        async with Saga(pivot=take_payment, approved=STEPS, reference="order 17", **options) as saga:
            if workflow.instance().is_resumed:
                raise ApplicationError("withdrawn")
            await call(take_payment, fresh())
            for part in rest:
                await part()
            await saga.commit()

    return views.app.client.get_workflow_handle((await views.app.start(body)).id)


async def get_alert(views, order, word: str):
    def find():
        return [
            each for each in views.inbox.alerts if order.id in each.text and word in each.text and each.total
        ]

    await eventually(find)
    return find()[-1]


def read_books(order) -> list[str]:
    return [*BOOKS[order.id].values()]


@pytest.mark.release
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_two_terminals_resume_a_saga_once(views, is_stopped):
    order = await start_order(views, lambda: call(send_letter, "note", fresh()), label, error="Reset")
    alert = await get_alert(views, order, "buy_postage#1")
    assert (alert.group_key, alert.reference, bool(alert.expires_at)) == (
        "failed/buy_postage",
        "order 17",
        True,
    )
    if is_stopped:
        await order.signal(RunBody.resume)
        await order.terminate(reason="stolen card")
        assert "stolen card" in (await views.run("resume", order.id, "--dry-run")).out
    del BROKEN[order.id]
    results = await asyncio.gather(
        *(views.run_on_terminal("resume", order.id, "--who", "anna") for _ in range(2))
    )
    assert [result.code for result in results] == [0, 0], results
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", "note", "label"])
    assert (await views.run("resume", order.id, "--yes")).code == 0
    [saga] = await views.ledger.sagas_of(order.id)
    decisions = [
        line.event for line in (await views.ledger.show(saga.id)).journal if line.body.get("who") == "anna"
    ]
    assert (decisions, (await views.ledger.verify()).differences) == (
        ["resume" if is_stopped else "approve"],
        [],
    )


async def test_corrected_address_is_used_even_after_a_second_call(views):
    async def post() -> None:
        await call(buy_postage, await call(read_street))

    order = await start_order(views, post, error="Declined")
    await get_alert(views, order, "buy_postage#1")
    await views.run("resume", order.id, "--yes")
    await get_alert(views, order, "buy_postage#2")
    del BROKEN[order.id]
    await views.run("reject", order.id, "--note", "wrong address")
    assert await get_outcome(order) == "UndoIncomplete"
    assert "read_street" in (await views.run_on_terminal("resume", order.id)).out
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", "label"])


@pytest.mark.release
async def test_corrected_address_is_used_even_if_an_undo_followed_its_read(views):
    async def post() -> None:
        await call(book_van)
        street = await call(read_street)
        await call(cancel_van)
        await call(buy_postage, street)

    order = await start_order(views, post, error="Declined")
    await get_alert(views, order, "buy_postage#1")
    await views.run("reject", order.id, "--note", "wrong address")
    await wait_until_unfinished(views, order.id)
    assert any("book_van#1" in line for line in await preview(views, order))
    assert (await views.run_on_terminal("resume", order.id)).code == 0
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", "van", "no van", "label"])


async def release_van_despite_failure(saga) -> None:
    await (van := call(book_van))
    try:
        async with saga.savepoint():
            await label()
    except ActivityError as error:
        raise ApplicationError("no carrier") from error
    finally:
        await saga.undo(van)


@pytest.mark.release
async def test_reset_repeats_a_repaired_call_that_an_unrelated_undo_followed(views):
    async def body() -> None:
        if not workflow.unsafe.is_replaying():
            BROKEN[workflow.info().workflow_id] = "Declined"
        async with Saga(pivot=take_payment, approved=STEPS) as saga:
            await call(take_payment, fresh())
            await release_van_despite_failure(saga)
            await saga.commit()

    order = await wait_until_unfinished(views, (await views.app.start(body)).id)
    assert (await views.run_on_terminal("resume", order.id)).code == 0
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", "van", "no van", "label"])


@pytest.mark.release
async def test_reset_does_not_replay_the_failure_of_an_undo(views):
    async def body() -> None:
        if not workflow.unsafe.is_replaying():
            BROKEN[workflow.info().workflow_id] = "DepotClosed"
        async with Saga(pivot=take_payment, approved=STEPS) as saga:
            await call(take_payment, fresh())
            with suppress(ApplicationError):
                async with saga.savepoint():
                    await call(book_van)
                    raise ApplicationError("the van is too small")
            await label()
            await saga.commit()

    order = await wait_until_unfinished(views, (await views.app.start(body)).id)
    assert (await views.run("retry", order.id, "book_van#1")).code == 0
    assert (await views.run_on_terminal("resume", order.id)).code == 0
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", "van", "no van", "label"])


@pytest.mark.release
@pytest.mark.parametrize("before", ["remote call", "second call", "fallback"])
async def test_reset_repeats_no_earlier_work(views, before):
    async def work() -> None:
        if before == "remote call":
            await call(call_courier, fresh(), schedule_to_close_timeout=timedelta(minutes=1))
            return
        try:
            await label()
        except ActivityError:
            await call(send_letter, "invoice", fresh())

    order = await start_order(views, work, pause, error="Declined", key="k")
    if before != "remote call":
        await get_alert(views, order, "buy_postage#1")
        del BROKEN[order.id]
        await views.run_on_terminal("reject" if before == "fallback" else "resume", order.id, "--note", "why")
    await order.execute_update(RunBody.wait_until_paused)
    await order.terminate(reason="a mistake")
    await views.sweep()
    alert, books = await get_alert(views, order, "a mistake"), read_books(order)
    assert (alert.reference, "a mistake" in alert.termination, len(books)) == ("order 17", True, 2)
    result = await views.run("resume", f"{order.id}~k", "--yes")
    assert (result.code, "WARNING" in result.out) == (0, False), result
    await order.signal(RunBody.resume)
    assert (await get_outcome(order), read_books(order)) == (None, books)


@pytest.mark.release
@pytest.mark.parametrize("is_constant", [True, False])
async def test_step_that_outlived_its_workflow_is_neither_repeated_nor_replaced(views, is_constant):
    async def work() -> None:
        RELEASES.setdefault(f"{workflow.info().workflow_id} card", release)
        try:
            await call(send_letter, "card", "constant" if is_constant else fresh())
        except ActivityError:
            await call(send_letter, "invoice", "")

    async def is_resumed() -> bool:
        return (await views.run("resume", order.id, "--yes")).code != 2

    release = asyncio.Event()
    order = await start_order(views, work)
    await eventually(lambda: "card" in read_books(order))
    await order.terminate()
    assert not await is_resumed()
    release.set()
    await until(is_resumed)
    assert (await get_outcome(order), read_books(order)) == (
        None if is_constant else "UndoIncomplete",
        ["pay", "card"],
    )
    assert await is_resumed() == is_constant


async def pay_out_after_the_return_window() -> None:
    try:
        await workflow.wait_condition(lambda: workflow.instance().is_resumed, timeout=0.1)
    except TimeoutError:
        await call(read_street)
        await label()
    else:
        await call(send_letter, "refund", "")


async def charge_within_a_deadline() -> None:
    try:
        await asyncio.wait_for(call(send_letter, "card", fresh()), 60)
    except TimeoutError, ActivityError:
        await call(send_letter, "invoice", "")
    await label()


async def charge_while_the_label_waits() -> None:
    async def charge() -> None:
        await pause()
        await call(send_letter, "card", fresh())
        await call(read_street)

    await asyncio.gather(label(), charge())


@pytest.mark.release
@pytest.mark.parametrize(
    ("work", "others"),
    [
        (pay_out_after_the_return_window, []),
        (charge_within_a_deadline, ["card"]),
        (charge_while_the_label_waits, ["card"]),
    ],
)
async def test_reset_keeps_what_timers_and_signals_had_decided(views, work, others):
    async def is_idle() -> bool:
        report = await get_saga_report(order)
        return sum(step.state == "applied" for step in report.steps) == 1 + len(others)

    order = await start_order(views, work, error="Declined")
    await get_alert(views, order, "buy_postage#1")
    await order.signal(RunBody.resume)
    await until(is_idle)
    await order.terminate()
    del BROKEN[order.id]
    result = await views.run_on_terminal("resume", order.id)
    assert result.code == 0, result
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", *others, "label"])


@pytest.mark.parametrize("case", ["notice", "other saga"])
async def test_reset_that_is_not_safe_changes_nothing(views, case):
    async def work() -> None:
        if case == "other saga":
            async with Saga(key="other", approved=STEPS) as other:
                await call(send_letter, "note", "")
                await other.commit()
            raise ApplicationError("failed")
        try:
            await label()
        except ActivityError:
            await call(send_letter, "note", "")
            raise

    order = await start_order(views, work, error="Declined", approval_within=timedelta(seconds=0.1))
    assert await get_outcome(order) == "UndoIncomplete"
    run = (await order.describe()).run_id
    result = await views.run("resume", order.id, "--yes")
    assert (result.code, (await order.describe()).run_id, read_books(order)) == (2, run, ["pay", "note"])
    assert (await views.run("keep", order.id, "--note", "done", "--yes")).code == 0


@pytest.mark.release
async def test_tool_resumes_waiting_and_expired_sagas_but_not_stopped_ones(views):
    waits = [timedelta(seconds=seconds) for seconds in (600, 0.1, 600, 600)]
    orders = [await start_order(views, label, error="Declined", approval_within=wait) for wait in waits]
    for order in orders:
        await get_alert(views, order, "buy_postage#1")
        del BROKEN[order.id]
    await orders[2].terminate()
    await orders[3].cancel()
    await asyncio.gather(*map(get_outcome, orders[1:]))
    retried = await views.run("retry", "--tool", "buy_postage", "--yes", "--json")
    assert (retried.code, json.loads(retried.out)["to_resume"]) == (0, 4)
    assert (await views.run("resume", "--tool", "buy_postage")).code == 2
    resumed = await views.run("resume", "--tool", "buy_postage", "--yes", "--json")
    assert (resumed.code, json.loads(resumed.out)["remaining"]) == (3, 2), resumed
    await asyncio.gather(*map(get_outcome, orders))
    assert [read_books(order).count("label") for order in orders] == [1, 1, 0, 0]


async def expire(*, before=None, after=None, **options) -> None:
    """Run a saga whose label fails, and whose wait for an operator expires."""
    if not workflow.unsafe.is_replaying():
        BROKEN[workflow.info().workflow_id] = "Declined"
    wait = timedelta(seconds=0.1)
    async with Saga(pivot=take_payment, approved=STEPS, approval_within=wait, **options) as saga:
        awaited = await before() if before else None
        await call(take_payment, fresh())
        if after:
            await after()
        await label()
        if awaited:
            await awaited
        await saga.commit()


async def wait_until_unfinished(views, order_id: str):
    order = views.app.client.get_workflow_handle(order_id)
    await get_alert(views, order, "unfinished")
    await get_outcome(order)
    del BROKEN[order_id]
    return order


async def preview(views, order) -> list[str]:
    result = await views.run("resume", order.id, "--dry-run", "--json")
    return [line for line in json.loads(result.out)["preview"] if line.startswith("WARNING")]


@pytest.mark.parametrize("other", ["workflow", "parent"])
async def test_yes_does_not_resume_a_saga_whose_failure_may_have_been_made_good(views, other):
    async def credit_after(work) -> None:
        try:
            await work
        finally:
            await call(grant_credit)

    if other == "parent":
        BODIES[name := "fulfil-or-credit"] = expire
        await get_outcome(
            await views.app.start(lambda: credit_after(workflow.execute_child_workflow(RunBody.run, id=name)))
        )
    else:
        name = (await views.app.start(lambda: credit_after(expire(key="k")))).id
    order = await wait_until_unfinished(views, name)
    run = (await order.describe()).run_id

    result = await views.run("resume", order.id, "--yes")

    assert (result.code, (await order.describe()).run_id, "label" in read_books(order)) == (2, run, False)
    assert (await views.run_on_terminal("resume", order.id)).code == 0
    assert (await get_outcome(order), "label" in read_books(order)) == (None, True)


@pytest.mark.release
async def test_preview_names_writes_outside_the_block_but_no_reads(views):
    async def read() -> None:
        await call(read_street)
        await call(invoke_model_activity)

    async def body() -> None:
        try:
            await expire(key="k", after=read, read_only_calls=[read_street])
        finally:
            await call(grant_credit)

    lines = await preview(views, await wait_until_unfinished(views, (await views.app.start(body)).id))
    assert ["grant_credit" in line for line in lines] == [True, True]
    assert not any("read_street" in line or "invoke_model" in line for line in lines)


@pytest.mark.release
@pytest.mark.parametrize("child", ["ends unseen", "ends in time", "still runs"])
async def test_child_from_before_the_pivot_is_an_obstacle_only_if_it_closed_unseen(views, child):
    async def start_child():
        policy = ParentClosePolicy.ABANDON
        started[:] = [await workflow.start_child_workflow(RunBody.run, id=name, parent_close_policy=policy)]
        return started[0]

    async def see_child_end() -> None:
        if child == "ends in time":
            await started[0]

    name, started = f"papers-{child}", []
    BODIES[name], papers = pause, views.app.client.get_workflow_handle(name)
    order = await views.app.start(lambda: expire(before=start_child, after=see_child_end))
    if child == "ends in time":
        await eventually(lambda: read_books(order))
        await papers.signal(RunBody.resume)
    order = await wait_until_unfinished(views, order.id)
    if child == "ends unseen":
        await papers.signal(RunBody.resume)
        await papers.result()
    run, result = (await order.describe()).run_id, await views.run("resume", order.id, "--yes")
    if child == "ends unseen":
        assert (result.code, (await order.describe()).run_id, read_books(order)) == (2, run, ["pay"])
        return
    if child == "still runs":
        await papers.signal(RunBody.resume)
    assert (result.code, await get_outcome(order), read_books(order)) == (0, None, ["pay", "label"])


@pytest.mark.release
async def test_reset_keeps_a_savepoint_s_rollback(views):
    async def body() -> None:
        if not workflow.unsafe.is_replaying():
            BROKEN[workflow.info().workflow_id] = "Declined"
        async with Saga(pivot=take_payment, approved=STEPS, key="k") as saga:
            await call(take_payment, fresh())
            with suppress(ApplicationError):
                async with saga.savepoint():
                    await call(book_van)
                    if await call(read_street) == "wrong":
                        raise ApplicationError("no such street")
                    await label()
            is_waiting.set()
            await pause()
            await saga.commit()

    is_waiting = threading.Event()  # an Update would move the reset point
    order = await views.app.start(body)
    await eventually(is_waiting.is_set)
    await order.terminate()
    await views.sweep()
    order = await wait_until_unfinished(views, order.id)
    assert await preview(views, order) == []
    await views.run("resume", order.id, "--yes")
    await order.signal(RunBody.resume)
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", "van", "no van"])


@pytest.mark.release
@pytest.mark.parametrize("has_seen", [True, False])
async def test_tool_skips_a_child_whose_parent_has_seen_it_fail(views, has_seen):
    async def parent() -> None:
        policy = ParentClosePolicy.ABANDON
        child = await workflow.start_child_workflow(RunBody.run, id=name, parent_close_policy=policy)
        if has_seen:
            with suppress(ChildWorkflowError):
                await child

    BODIES[name := f"fulfil-{has_seen}"] = expire
    parent_id = (handle := await views.app.start(parent)).id
    await handle.result()
    order = await wait_until_unfinished(views, name)
    assert [parent_id in line for line in await preview(views, order)] == [True] * has_seen
    await views.run("resume", "--tool", "buy_postage", "--yes")
    assert await get_outcome(order) == ("UndoIncomplete" if has_seen else None)


@pytest.mark.release
@pytest.mark.parametrize("status", [RPCStatusCode.UNAVAILABLE, RPCStatusCode.INTERNAL])
async def test_lost_reply_and_a_second_terminal_reset_once(views, monkeypatch, status):
    async def lose_reply(rpc: str, *args, **options):
        reply = await send(rpc, *args, **options)
        if rpc == "reset_workflow_execution":
            resets.append(options["retry"])
            raise RPCError("lost", status, b"")
        return reply

    order = await wait_until_unfinished(views, (await views.app.start(expire)).id)
    send, resets = views.app.client.service_client._rpc_call, []
    monkeypatch.setattr(views.app.client.service_client, "_rpc_call", lose_reply)
    results = await asyncio.gather(*(views.run("resume", order.id, "--yes") for _ in range(2)))
    assert ([result.code for result in results], resets) == ([0, 0], [False]), results
    assert (await get_outcome(order), read_books(order)) == (None, ["pay", "label"])


@pytest.mark.release
async def test_resume_on_a_retired_version_warns_and_holds_the_all_clear(views):
    def serve(build: str):
        config = WorkerDeploymentConfig(
            WorkerDeploymentVersion("post", build), True, VersioningBehavior.PINNED
        )
        return app.serve(
            *STEPS, cache=100, alerts=[views.inbox], worker_options={"deployment_config": config}
        )

    async def make_current(build: str) -> bool:
        request = SetWorkerDeploymentCurrentVersionRequest(
            namespace=app.namespace, deployment_name="post", build_id=build, ignore_missing_task_queues=True
        )
        with suppress(RPCError):
            return bool(await app.client.workflow_service.set_worker_deployment_current_version(request))
        return False

    async def is_held_back() -> bool:
        name = reconciliation_id(f"{order.id}/{started.first_execution_run_id}")
        pending = (await app.client.get_workflow_handle(name).describe()).raw_description.pending_activities
        return any(each.attempt > 3 for each in pending)

    def count_all_clears() -> int:
        return sum(order.id in each.text and not each.number for each in views.inbox.alerts[known:])

    app = App(views.app.address, views.app.namespace, views.app.dsn)
    async with serve("old"):
        await until(lambda: make_current("old"))
        order = await wait_until_unfinished(views, (started := await app.start(expire)).id)
        assert await preview(views, order) == []
    async with serve("new"):
        await until(lambda: make_current("new"))
        await until(lambda: preview(views, order))
        await views.run("resume", "--tool", "buy_postage", "--yes")
        assert await get_outcome(order) == "UndoIncomplete"
        known, result = len(views.inbox.alerts), await views.run_on_terminal("resume", order.id)
        await until(is_held_back)
        assert (result.code, "post.old" in result.out, count_all_clears()) == (0, True, 0)
        async with serve("old"):
            assert (await get_outcome(order), read_books(order)) == (None, ["pay", "label"])
            await eventually(count_all_clears)
