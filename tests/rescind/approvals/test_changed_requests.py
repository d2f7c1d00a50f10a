"""A deploy changes a request. The worker has no cache, so editing `Order.text` deploys new code for the next task."""

import asyncio
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.client import WorkflowUpdateFailedError, WorkflowUpdateStage
from temporalio.exceptions import ApplicationError
from temporalio.worker import ActivityInboundInterceptor, Interceptor

from rescind import Risk, Saga, undoable, undoable_remote
from rescind._core.approvals._payloads import ApprovalStatus
from rescind._core.failover._ledger_rebuild import LedgerRebuilder
from rescind._core.temporal_reads._run_history import read_run
from rescind._operator._bulk_resume import BulkResume, list_resume_targets
from rescind._operator._connection import Server
from rescind.cli._app import app as rescind
from rescind.ledger import Ledger, install
from tests.rescind.adapters.steps.app import App, RunBody, call, get_outcome, pause
from tests.rescind.approvals.conftest import People
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Sagas, eventually, until
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import invoke, long_deadlines, point_at  # noqa: F401  (a fixture)
from tests.support.databases import create_database

ORDERS = {}
ASK, VOTE = "rescind.ask_for_approval", "rescind.take_approval"


def book(entry):
    ORDERS[activity.info().workflow_id].books.append(entry)


@activity.defn
async def mail_bill(text: str) -> None:
    book(f"mail {text}")


@activity.defn
async def wire_sum(text: str) -> None:
    book(f"wire {text}")


@activity.defn
async def fax_bill(text: str) -> None:
    book(f"fax {text}")


@activity.defn
async def file_bill(text: str) -> None:
    if text == "old":
        raise ApplicationError("wrong text", type="Declined")
    book(f"file {text}")


undoable(mail_bill, undo=None, risk=Risk.HIGH)
undoable(wire_sum, undo=None, risk=Risk.CRITICAL)
undoable(file_bill, undo=None, risk=Risk.HIGH, rejected=["Declined"])
undoable_remote(fax_bill, undo=None, risk=Risk.HIGH, idempotent=False)


class Hooks(Interceptor):
    """Installs `AfterActivity`."""

    def intercept_activity(self, next):  # noqa: A002  (Temporal's own parameter)
        return AfterActivity(next)


class AfterActivity(ActivityInboundInterceptor):
    """Runs the function that `Order.after` has for an activity, before the workflow gets its result."""

    async def execute_activity(self, input):  # noqa: A002  (Temporal's own parameter)
        result, info = await super().execute_activity(input), activity.info()
        if order := ORDERS.get(info.workflow_id):
            is_old = order.is_old and order.text == "old"
            for name in {info.activity_type, info.activity_id} & order.after.keys():
                await order.after.pop(name)()
            if is_old and isinstance(result, ApprovalStatus):
                return result.model_copy(update={"digest": None})  # as up to 0.7.0
        return result


class Order:
    """A workflow whose steps all take `text`, and the provider's `books` for it."""

    def __init__(self, app, ledger):
        self.app, self.ledger, self.text, self.is_old = app, ledger, "old", False
        self.books, self.after = [], {}

    async def start(self, *steps, keys=(None,), **options):
        async def run_saga(key):
            async with Saga(key=key, **options) as saga:
                for step in steps:
                    await (
                        step()
                        if step is pause
                        else call(step, self.text, schedule_to_close_timeout=timedelta(minutes=1))
                    )
                await saga.commit(final=True)

        async def body():
            ORDERS[workflow.info().workflow_id] = self
            await asyncio.gather(*map(run_saga, keys))

        self.handle = self.app.client.get_workflow_handle((await self.app.start(body)).id)
        self.people = People(self.handle)

    async def deploy(self, text="new"):
        self.text = text

    async def list_requests(self, ledger=None):
        return [each for each in await (ledger or self.ledger).gates() if self.handle.id in each.saga]

    async def wait(self, timers=1):
        """Return the newest request once the workflow has begun so many waits."""
        await Sagas(self.app.client, self.ledger, "").until(self.handle, "timer_started", timers)
        requests = await self.list_requests()
        assert requests, (await self.handle.result(), self.books, self.after)
        return requests[-1]

    async def run(self, verb, *words, key="", answer=None):
        return await asyncio.to_thread(
            invoke, rescind, verb, self.handle.id + key, *words, stdin=answer or "", is_terminal=bool(answer)
        )

    async def finish(self):
        return await get_outcome(self.handle), self.books


def create_ledger(environment):
    admin_dsn, dsn = create_database(environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    return dsn


@pytest.fixture(scope="module")
async def deployment(stack_environment):
    address, dsn = stack_environment["TEMPORAL_ADDRESS"], create_ledger(stack_environment)
    app = App(address, await new_namespace(address, "changes"), dsn)
    with point_at(address, app.namespace, dsn):
        async with (
            app.serve(
                mail_bill,
                wire_sum,
                fax_bill,
                file_bill,
                operations=True,
                worker_options={"interceptors": [Hooks()]},
            ),
            Ledger(dsn, connections=2) as ledger,
        ):
            yield app, ledger


@pytest.fixture
def order(deployment):
    return Order(*deployment)


@pytest.fixture(params=["digest recorded", "older history"])
def any_order(order, request):
    order.is_old = request.param == "older history"
    return order


@pytest.mark.ci
async def test_saga_without_a_key_is_rejected_while_another_waits_at_the_same_step(any_order):
    await any_order.start(mail_bill, keys=["a", None])
    await any_order.wait(2)
    [old] = [each for each in await any_order.list_requests() if "~" not in each.saga]
    await any_order.deploy()
    await any_order.people.say("reject", step="mail_bill#1", digest=old.digest, who="anna", note="no")
    assert await any_order.finish() == ("SagaUndone", [])


@pytest.mark.ci
async def test_votes_lapse_and_only_a_digest_or_a_prompt_approves_the_new_request(any_order):
    order = any_order
    await order.start(wire_sum)
    old = await order.wait()
    assert (await order.run("approve", "--who", "anna")).code == 0
    await order.deploy()
    for answer in (None, None, "n\n"):
        result = await order.run("approve", "--who", "ben", answer=answer)
        assert (result.code, "text=new" in result.err) == (2, True), result
    length = (await order.handle.describe()).history_length
    await order.people.refused("approve", {"step": "wire_sum#1", "who": "ben"})
    assert (
        "activity_task_scheduled"
        not in (await Sagas(order.app.client, order.ledger, "").events(order.handle))[length:]
    )
    assert (await order.run("approve", "--digest", old.digest)).code == 2
    new, shown = await order.wait(), await order.people.asked("wire_sum#1")
    assert (new.given, shown.given, shown.digest) == ((), [], new.digest)
    assert (await order.run("approve", "--who", "ben", "--digest", new.digest[:8])).code == 0
    assert (await order.run("approve", "--who", "anna", answer="y\n")).code == 0
    assert (await order.finish(), (await order.ledger.verify()).differences) == ((None, ["wire new"]), [])


@pytest.mark.ci
async def test_approvals_and_an_early_refusal_replay_after_a_deploy(any_order):
    order, released = any_order, asyncio.Event()
    order.after[ASK] = released.wait
    await order.start(mail_bill, pause, keys=["a", "b"])
    await eventually(lambda: not order.after)
    wrong = {"step": "mail_bill#1", "digest": "0" * 64, "who": "anna"}
    update = await order.handle.start_update("approve", wrong, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
    released.set()
    with pytest.raises(WorkflowUpdateFailedError):
        await update.result()
    await order.wait(2)
    assert [(await order.run("approve", key=key)).code for key in ("~b", "~a")] == [0, 0]
    await eventually(lambda: len(order.books) == 2)
    await order.deploy()
    await order.handle.signal(RunBody.resume)
    assert await order.finish() == (None, ["mail old"] * 2)


@pytest.mark.release
@pytest.mark.parametrize(("step", "moment"), [(mail_bill, VOTE), (fax_bill, "fax_bill#1")])
async def test_deploy_between_an_approval_and_its_call_asks_again(any_order, step, moment):
    order = any_order
    order.after[moment] = order.deploy
    await order.start(step)
    await order.wait()
    assert (await order.run("approve")).code == 0
    new = await order.wait(2)
    assert ((await order.run("approve")).code, order.books) == (2, [])
    await order.run("approve", "--digest", new.digest)
    assert await order.finish() == (None, [step.__name__.replace("_bill", " new")])


@pytest.mark.ci
async def test_repair_keeps_the_votes_for_a_reverted_request_and_no_lapsed_one(order, stack_environment):
    await order.start(wire_sum)
    await order.wait()
    for text, who in [("old", "anna"), ("new", "ben"), ("old", "cleo")]:
        await order.deploy(text)
        await order.people.say("approve", digest=(await order.people.asked("wire_sum#1")).digest, who=who)
    request = await order.wait()
    run = await read_run(order.app.client, order.handle.id, (await order.handle.describe()).run_id)
    async with Ledger(create_ledger(stack_environment), connections=1) as empty:
        for ledger in (empty, order.ledger):
            await LedgerRebuilder(ledger, request.saga.partition("/")[0]).apply(run.calls)
            [restored] = await order.list_requests(ledger)
            assert (restored.shown, [vote.who for vote in restored.given]) == (request.shown, ["cleo"])


@pytest.mark.parametrize(
    "any_order", ["digest recorded", pytest.param("older history", marks=pytest.mark.release)], indirect=True
)
@pytest.mark.parametrize("is_bulk", [False, True])
async def test_resume_shows_and_uses_a_corrected_argument(any_order, is_bulk):
    order = any_order
    await order.start(mail_bill, file_bill, pivot=mail_bill, approved=[mail_bill, file_bill])
    await order.wait()
    await order.deploy()
    assert "text=new" in (await order.run("resume", "--dry-run")).out
    target = ["--tool", "file_bill"] if is_bulk else [order.handle.id]
    result = await asyncio.to_thread(invoke, rescind, "resume", *target, "--yes")
    assert (result.code, order.books) == (3 if is_bulk else 2, ["mail old"]), result
    result = await asyncio.to_thread(invoke, rescind, "resume", *target, stdin="y\n", is_terminal=True)
    assert (result.code, '"text":"new"' in result.out) == (0, True), result
    assert await order.finish() == (None, ["mail old", "file new"])


@pytest.mark.ci
async def test_bulk_resume_shows_a_changed_request_before_it_asks(order):
    await order.start(mail_bill, file_bill, pivot=mail_bill, approved=[mail_bill, file_bill])
    await order.wait()
    await order.deploy()
    for answer, code, books in [("n", 2, ["mail old"]), ("y", 0, ["mail old", "file new"])]:
        words = ("resume", "--tool", "file_bill")
        result = await asyncio.to_thread(invoke, rescind, *words, stdin=f"{answer}\n", is_terminal=True)
        assert "text=new" in result.out.partition("Resume them?")[0]
        assert (result.code, order.books) == (code, books), result


@pytest.mark.ci
@pytest.mark.parametrize("previewed", ["old", "other"])
async def test_request_that_changes_after_the_bulk_preview_is_not_sent_unseen(order, previewed):
    await order.start(mail_bill, file_bill, pivot=mail_bill, approved=[mail_bill, file_bill])
    saga, server = (await order.wait()).saga, Server(order.app.client, "test")
    await order.deploy(previewed)
    targets = await list_resume_targets(server, order.ledger, saga.partition("/")[0], "activity.file_bill")
    targets = [each for each in targets if each.saga == saga]
    await order.deploy()
    bulk = BulkResume(server, order.ledger, who="anna", note=None)
    assert ([each.outcome async for each in bulk.run(targets)], order.books) == (["unresolved"], ["mail old"])
    await order.run("resume", answer="y\ny\n")  # the other tests share this ledger
    assert await order.finish() == (None, ["mail old", "file new"])


@pytest.mark.ci
@pytest.mark.parametrize("stop", ["reject", "terminate"])
async def test_script_resumes_no_stopped_workflow_with_a_changed_request(order, stop):
    await order.start(mail_bill, file_bill, pivot=mail_bill, approved=[mail_bill, file_bill])
    await order.wait()
    await (order.run("reject", "--note", "later") if stop == "reject" else order.handle.terminate())
    await asyncio.wait([asyncio.ensure_future(order.finish())])
    await order.deploy()
    result = await order.run("resume", "--yes")
    assert (result.code, "text=new" in result.out, order.books) == (2, True, ["mail old"]), result
    await order.run("resume", answer="y\n")
    assert await order.finish() == (None, ["mail old", "file new"])


@pytest.mark.ci
@pytest.mark.parametrize("stop", ["reject", "terminate"])
async def test_script_resumes_a_stopped_workflow_whose_request_is_unchanged(order, stop):
    await order.start(mail_bill, file_bill, pivot=mail_bill, approved=[mail_bill, file_bill])
    await order.wait()
    await (order.run("reject", "--note", "later") if stop == "reject" else order.handle.terminate())
    await asyncio.wait([asyncio.ensure_future(order.finish())])
    result = await order.run("resume", "--yes")
    assert result.code == 3, result  # the call was made, and declined again


@pytest.mark.release
@pytest.mark.parametrize("is_after_decision", [False, True])
async def test_scripted_resume_approves_no_changed_request(any_order, is_after_decision):
    order = any_order
    await order.start(mail_bill, file_bill, pivot=mail_bill, approved=[mail_bill])
    await order.wait()
    await order.run("approve")
    await order.wait(2)
    if is_after_decision:
        order.after[VOTE] = order.deploy
        await order.run("approve")
        await order.wait(3)
    else:
        await order.deploy()
        assert [(await order.run("resume", "--yes")).code for _ in range(2)] == [2, 2]
    assert order.books == ["mail old"]
    await order.run("approve" if is_after_decision else "resume", answer="y\n")
    assert await order.finish() == (None, ["mail old", "file new"])


@pytest.mark.release
@pytest.mark.parametrize("failed_resets", [0, 2])
async def test_reset_uses_a_corrected_argument_without_repeating_the_pivot(order, failed_resets):
    await order.start(mail_bill, file_bill, pivot=mail_bill, approved=[mail_bill, file_bill])
    await order.wait()
    await order.run("reject", "--note", "wrong text")
    await order.finish()
    await order.deploy()
    for _ in range(failed_resets):
        await Sagas(order.app.client, order.ledger, "").reset_to(order.handle, 4)
        assert await order.finish() == ("UndoIncomplete", ["mail old"])
    result = await order.run("resume", answer="y\n")
    assert (result.code, "WARNING" in result.out) == (0, False), result
    assert await order.finish() == (None, ["mail old", "file new"])


@pytest.mark.release
async def test_resume_that_a_deploy_made_fail_works_after_the_revert(order):
    async def has_step_ended():
        return (await order.run("resume", "--dry-run")).code == 0

    released = asyncio.Event()
    order.after["mail_bill#1"] = released.wait
    await order.start(mail_bill, pivot=mail_bill, approved=[mail_bill])
    await eventually(lambda: not order.after)
    await order.handle.terminate()
    released.set()
    await until(has_step_ended)
    await order.deploy()
    for code in (3, 2):
        assert ((await order.run("resume", "--yes")).code, await order.finish()) == (
            code,
            ("UndoIncomplete", ["mail old"]),
        )
    await order.deploy("old")
    assert ((await order.run("resume", "--yes")).code, await order.finish()) == (0, (None, ["mail old"]))


@pytest.mark.release
async def test_bulk_resume_of_an_expired_wait_first_shows_a_changed_request(order):
    options = {"approved": [mail_bill, file_bill], "approval_within": timedelta(seconds=2)}
    await order.start(mail_bill, file_bill, pivot=mail_bill, **options)
    await order.finish()
    words = (invoke, rescind, "resume", "--tool", "file_bill")
    assert "have changed" not in (await asyncio.to_thread(*words, "--dry-run")).out
    await order.deploy()
    assert (
        "text=new" in (await asyncio.to_thread(invoke, rescind, "resume", order.handle.id, "--dry-run")).out
    )
    result = await asyncio.to_thread(*words, stdin="y\n", is_terminal=True)
    assert "text=new" in result.out.partition("[1/")[0], result
    assert await order.finish() == (None, ["mail old", "file new"])
