"""With `ask_before_undo`, a step that fails without an effect waits for an operator before its saga rolls back."""

import asyncio
import json
from contextlib import suppress
from datetime import timedelta

import httpx
import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Create, Risk, Saga, SagaRefused, get_saga_report, idempotency_key, undoable
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind.cli._app import app as rescind
from rescind.evidence import Refused, http
from rescind.ledger import Ledger
from rescind.recovery import Sweeping
from tests.rescind.adapters.steps.app import App, RunBody, call, get_outcome, retries
from tests.rescind.adapters.steps.books import NO_DELAY, Declined, get_saga, undo_as_sweeper
from tests.rescind.alerts.pager import Pager
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.recovery.staged import install_ledger
from tests.rescind.sagas import Sagas, eventually, until
from tests.support.commands import invoke_async, point_at

HOUR = timedelta(hours=1)
KINDS = ["network", "database", "dns"]


class Cloud:
    """`errors` has what the calls for each kind of resource raise. Only a `TimeoutError` follows an effect."""

    def __init__(self, app, **errors):
        self.app, self.errors = app, errors
        self.resources, self.created, self.pager = {}, [], Pager()

    @activity.defn
    async def create(self, kind: str) -> str:
        error = self.errors.get(kind)
        if error is None or isinstance(error, TimeoutError):
            self.resources[idempotency_key()] = kind
            self.created.append(kind)
        if error:
            raise error
        return idempotency_key()

    @activity.defn
    async def delete(self, resource: str) -> None:
        del self.resources[resource]

    def serve(self, **declared):
        stated = {"undo": Cloud.delete, "writes": Create(), "idempotent": False, "rejected": [Declined]}
        undoable(Cloud.create, refused=[PermissionError], **NO_DELAY, **stated | declared)
        return self.app.serve(self.create, self.delete, operations=True, alerts=[self.pager])

    async def start_waiting(self, body, **options):
        handle = await self.app.start(body, **options)
        await eventually(lambda: any(alert.reference == handle.id for alert in self.pager.alerts))
        return handle

    async def run(self, *arguments):
        with point_at(self.app.address, self.app.namespace, self.app.dsn):
            return await invoke_async(rescind, *arguments)


def provision(wait=HOUR, kinds=KINDS, **options):
    async def run():
        async with Saga(ask_before_undo=wait, **options) as saga:
            for kind in kinds:
                await call(Cloud.create, kind, retry_policy=retries(2))
            await saga.commit(final=True)
        return "provisioned"

    return run


@pytest.fixture(scope="module")
def ledger_dsn(stack_environment):
    """`unresolved` and `--tool` see all sagas of the ledger, and those of other modules also have a `create`."""
    return install_ledger(stack_environment)[1]


@pytest.fixture
async def app(stack_environment, ledger_dsn):
    """A bulk command and a sweep see all sagas of their namespace."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    return App(address, await new_namespace(address, "asking"), ledger_dsn)


async def test_resumed_saga_commits_without_repeating_a_step(app):
    cloud = Cloud(app, dns=PermissionError("the role lacks dns:Create"))
    async with cloud.serve():
        handle = await cloud.start_waiting(provision())
        [alert] = cloud.pager.alerts
        assert (alert.status, alert.pivot, alert.group_key) == ("needs_a_person", None, "failed/create")
        assert alert.expires_at
        assert "dns:Create" in alert.text
        assert (await get_saga_report(handle)).status == "needs_a_person"
        shown, listed = await cloud.run("show", handle.id), await cloud.run("unresolved")
        for text in (alert.text, shown.out, listed.out):
            assert f"{alert.expires_at:%Y-%m-%d %H:%M}" in text
            assert "rescind resume" in text
            assert "rescind reject" in text
            assert not any(word in text for word in ("pivot", "confirm", "hold"))

        assert (await cloud.run("resume", handle.id, "--yes")).code != 0  # it fails and waits again
        cloud.errors.clear()
        assert (await cloud.run("resume", handle.id, "--yes")).code == 0
        assert await handle.result() == "provisioned"
        await eventually(lambda: cloud.pager.alerts[-1].is_all_clear)
    assert cloud.created == list(cloud.resources.values()) == KINDS


@pytest.mark.parametrize("ending", ["rejection", "expiry", "cancellation", "termination", "timeout"])
async def test_every_other_end_of_the_wait_rolls_back(app, ending):
    cloud = Cloud(app, dns=PermissionError())
    async with cloud.serve():
        if ending == "expiry":
            handle = await app.start(provision(timedelta(seconds=1)))
        elif ending == "timeout":  # its half is what remains for the rollback
            handle = await cloud.start_waiting(provision(), run_timeout=HOUR)
            assert cloud.pager.alerts[0].expires_at < (await handle.describe()).start_time + HOUR * 0.6
        else:
            handle = await cloud.start_waiting(provision())
        if ending == "cancellation":
            await handle.cancel()
        elif ending == "termination":
            await handle.terminate()
            assert (await cloud.run("resume", handle.id, "--yes")).code != 0
            await undo_as_sweeper(app, handle)
        elif ending != "expiry":
            assert (await cloud.run("reject", handle.id, "--note", "no")).code == 0
        assert await get_outcome(handle) != "provisioned"
        await app.client.get_workflow_handle(reconciliation_id(get_saga(handle))).result()
        assert json.loads((await cloud.run("show", handle.id, "--json")).out)["status"] == "undone"
    assert (cloud.created, cloud.resources) == (KINDS[:2], {})
    assert not cloud.pager.alerts or cloud.pager.alerts[-1].is_all_clear


async def in_savepoint():
    async with Saga(ask_before_undo=HOUR) as saga, saga.savepoint():
        await call(Cloud.create, "dns")


@pytest.mark.parametrize(
    ("error", "body", "outcome"),
    [
        (Declined(), provision(), "ActivityError"),
        (Refused("the name is taken"), provision(), "ActivityError"),
        (TimeoutError(), provision(), "UndoIncomplete"),
        (PermissionError(), in_savepoint, "ActivityError"),
        (PermissionError(), provision(kinds=["dns"], pivot=Cloud.create), "ActivityError"),
    ],
    ids=["a listed decline", "a refusal", "a step in doubt", "a savepoint", "the pivot"],
)
async def test_other_failures_do_not_wait(app, error, body, outcome):
    async with Cloud(app, dns=error).serve():
        assert await app.run(body) == outcome


@pytest.mark.parametrize(("status", "waits"), [(402, False), (403, True)])
async def test_classified_error_waits_unless_it_is_a_declined_payment(app, status, waits):
    request = httpx.Request("POST", "https://cloud.example/dns")
    error = httpx.HTTPStatusError("no", request=request, response=httpx.Response(status, request=request))
    async with Cloud(app, dns=error).serve(classify_error=http.proves):
        handle = await app.start(provision(timedelta(milliseconds=100)))
        assert await get_outcome(handle) == "ActivityError"
        assert ("no operator decided" in (await get_saga_report(handle)).steps[2].error) is waits


@pytest.mark.parametrize("is_continued", [False, True], ids=["same run", "next run"])
@pytest.mark.parametrize(
    ("step", "outcome", "left"),
    [
        ("create#1", None, ["dns", "trial"]),
        ("create#2", None, ["network", "trial"]),
        ("create#3", "ambiguous", ["network", "dns", "trial"]),
        ("create#4", None, ["network", "dns"]),
    ],
)
async def test_undo_by_name_after_a_resume_reaches_its_step_or_is_refused(
    app, step, outcome, left, is_continued
):
    async def run():
        async with Saga(ask_before_undo=HOUR) as saga:
            if not workflow.info().continued_run_id:
                for kind in ("network", "dns", "trial"):
                    await call(Cloud.create, kind, retry_policy=retries(1))
                if is_continued:
                    workflow.continue_as_new(None)
            try:
                await saga.undo(step)
            except SagaRefused:
                return "ambiguous"
            finally:
                await saga.commit(final=True)

    cloud = Cloud(app, dns=PermissionError())
    async with cloud.serve():
        handle = await cloud.start_waiting(run)
        cloud.errors.clear()
        await cloud.run("approve", handle.id)
        assert await handle.result() == outcome
    assert list(cloud.resources.values()) == left


@pytest.mark.parametrize("by", ["handle", "name", "mark"])
async def test_undo_of_a_waiting_step_ends_its_wait(app, by):
    async def run():
        async with Saga(ask_before_undo=HOUR) as saga:
            await call(Cloud.create, "network")
            mark = saga.mark()
            dns = call(Cloud.create, "dns", retry_policy=retries(1))
            await workflow.wait_condition(lambda: workflow.instance().is_resumed)
            await (saga.undo_to(mark) if by == "mark" else saga.undo(dns if by == "handle" else "create#2"))
            await asyncio.gather(dns, return_exceptions=True)
            await saga.commit(final=True)

    cloud = Cloud(app, dns=PermissionError())
    async with cloud.serve():
        handle = await cloud.start_waiting(run)
        cloud.errors.clear()
        await handle.signal(RunBody.resume)
        await handle.result()
        await eventually(lambda: cloud.pager.alerts[-1].is_all_clear)
    assert cloud.created == list(cloud.resources.values()) == ["network"]


async def test_only_resume_and_reject_are_accepted_and_no_sweep_reports_the_wait(app):
    cloud = Cloud(app, dns=PermissionError())
    async with cloud.serve():
        handle = await cloud.start_waiting(provision())
        for decision in (
            ["confirm", "--result", '"by-hand"'],
            ["hold", "--for", "5m"],
            ["waive", "--note", "n"],
            ["retry"],
        ):
            assert (await cloud.run(decision[0], handle.id, "create#3", *decision[1:])).code == 2
        swept = await look_once(app.client, handle.id, Sweeping(no_progress_after=timedelta(milliseconds=1)))
        assert not swept.questions
        cloud.errors.clear()
        await cloud.run("approve", handle.id)
        assert await handle.result() == "provisioned"


async def test_concurrent_steps_wait_each_and_one_rejection_ends_all(app):
    async def run():
        async with Saga(ask_before_undo=HOUR):
            await asyncio.gather(*(call(Cloud.create, kind) for kind in KINDS))

    cloud = Cloud(app, dns=PermissionError(), database=PermissionError())
    async with cloud.serve(), Ledger(app.dsn) as ledger:
        handle = await app.start(run)

        async def are_both_waiting():
            return sum(handle.id in request.saga for request in await ledger.gates()) == 2

        await until(are_both_waiting)
        await cloud.run("reject", handle.id, "--step", "create#3", "--note", "no")
        assert await get_outcome(handle) == "ActivityError"
        assert not any(handle.id in request.saga for request in await ledger.gates())
    assert (cloud.created, cloud.resources) == (["network"], {})


async def test_one_command_resumes_all_sagas_after_an_outage(app):
    cloud = Cloud(app, dns=PermissionError())
    async with cloud.serve():
        handles = await asyncio.gather(*(cloud.start_waiting(provision()) for _ in range(3)))
        cloud.errors.clear()
        assert (await cloud.run("resume", "--tool", "create", "--yes")).code == 0
        assert [await handle.result() for handle in handles] == ["provisioned"] * 3
    assert sorted(cloud.created) == sorted(KINDS * 3)


async def test_reset_after_a_resume_does_not_make_the_call_under_its_old_name(app):
    cloud = Cloud(app, dns=PermissionError())

    async def run():
        async with Saga(ask_before_undo=HOUR):
            await call(Cloud.create, "dns")
            await workflow.wait_condition(lambda: False)

    async with cloud.serve(), Ledger(app.dsn) as ledger:
        handle = await cloud.start_waiting(run)
        cloud.errors.clear()
        await cloud.run("resume", handle.id, "--yes")
        await get_outcome(await Sagas(app.client, ledger, app.queue).reset(handle, before_activity=1))
    assert (cloud.created, cloud.resources) == (["dns"], {})


async def test_fallback_runs_after_the_wait(app):
    async def run():
        async with Saga(ask_before_undo=timedelta(milliseconds=100)) as saga:
            with suppress(ActivityError):
                await call(Cloud.create, "dns")
            await call(Cloud.create, "hosts file")
            await saga.commit(final=True)

    cloud = Cloud(app, dns=PermissionError())
    async with cloud.serve():
        assert await app.run(run) is None
    assert list(cloud.resources.values()) == ["hosts file"]


async def test_critical_step_needs_both_approvers_again(app):
    cloud = Cloud(app, dns=PermissionError())
    async with cloud.serve(undo=None, risk=Risk.CRITICAL, writes=None), Ledger(app.dsn) as ledger:
        handle = await app.start(provision(kinds=["dns"]))

        async def is_asking():
            return any(handle.id in request.saga for request in await ledger.gates())

        await until(is_asking)
        for who in ("ada", "ben"):
            await cloud.run("approve", handle.id, "--who", who)
        await eventually(lambda: cloud.pager.alerts)
        cloud.errors.clear()
        await cloud.run("approve", handle.id, "--who", "ada")
        assert await is_asking()
        await cloud.run("approve", handle.id, "--who", "ben")
        assert await handle.result() == "provisioned"
    assert cloud.created == ["dns"]


async def test_option_is_refused_beside_the_workflows_own_update(app):
    async def run():
        workflow.set_update_handler("approve", lambda: None)
        try:
            await provision()()
        except ApplicationError as error:
            return error.type

    cloud = Cloud(app)
    async with cloud.serve():
        assert await app.run(run) == "SagaRefused"
    assert not cloud.created
