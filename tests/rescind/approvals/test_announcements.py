"""What approvers are told of a request, and how its delivery starts. `test_approval_alerts.py` has the whole path."""

import logging
import shlex
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.testing import ActivityEnvironment

from rescind._core.alerts._approvals import announce_approval_request
from rescind._core.alerts._models import AlertConfig, Severity
from rescind._core.ledger._results import OpenGate
from rescind._core.protocol._keys import _COMPANION_SUFFIX
from rescind._core.protocol._payloads import SagaLabels
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.sweeper._delivery import SendSweepAlert
from tests.rescind.alerts.pager import Pager
from tests.rescind.approvals.stub_worker import KEY, NEW, NOW, OLD, SAGA, Worker, request

WEEK = timedelta(days=7)
CONFIG = AlertConfig((Pager("chat"),), approval_channels=(Pager("chat"), Pager("mail")))
PENDING = OpenGate(SAGA, KEY, OLD.digest, {}, 2, NOW, NOW + WEEK, ())


async def announce(
    params=OLD, pending=PENDING, *, config=CONFIG, has_keys=False, error=None, is_in_development=False
):
    """Return the workflow that was started, with its input, alert and options, or None."""
    worker = Worker()
    worker.runtime._resources.is_in_development = is_in_development
    worker.start_workflow, worker.ledger.has_keys = AsyncMock(side_effect=error), has_keys
    worker.ledger.record_notice = AsyncMock()
    worker.ledger.gates = AsyncMock(
        side_effect=lambda saga, *_, **__: [pending] if saga == pending.saga else []
    )
    environment = ActivityEnvironment(client=worker)
    environment.info = replace(environment.info, task_queue=f"shop{_COMPANION_SUFFIX}")
    await environment.run(announce_approval_request, worker.runtime, config, params)
    if not worker.start_workflow.called:
        return None
    (workflow, sent), options = worker.start_workflow.call_args
    return SimpleNamespace(workflow=workflow, input=sent, alert=getattr(sent, "alert", None), **options)


def list_commands(alert):
    return [shlex.split(line) for line in alert.questions[0].to_do.splitlines()[1:]]


@pytest.mark.parametrize("lasts", [timedelta(minutes=1), WEEK], ids=["a minute", "a week"])
async def test_approvers_channels_are_tried_for_as_long_as_the_request_lasts(lasts):
    started = await announce(request("old", lasts.total_seconds()))
    assert (started.workflow, started.task_queue) == (SendSweepAlert.run, OPERATIONS_QUEUE)
    for name, channel in zip(started.input.channels, CONFIG.approval_channels, strict=True):
        assert CONFIG.find_channel(name) is channel
    assert (started.input.task_queue, started.input.limit) == ("shop", lasts)
    assert started.execution_timeout > lasts


async def test_alert_names_the_request_and_binds_the_approval_to_it():
    alert = (await announce()).alert
    [finding] = alert.questions
    assert (alert.saga, finding.key, alert.group_key) == ("order/first", KEY, "approval/shop.mail")
    assert (alert.number, alert.total, alert.severity, alert.expires_at) == (1, 1, Severity.HIGH, NOW + WEEK)
    assert "2" in finding.world
    assert list_commands(alert) == [
        ["rescind", "approve", "order/first", "--step", "mail#1", "--digest", OLD.digest[:16]],
        ["rescind", "reject", "order/first", "--step", "mail#1", "--note", "REASON"],
    ]
    assert "changed" not in alert.text
    assert "changed" in (await announce(NEW)).alert.text


@pytest.mark.parametrize(
    ("labels", "reference"),
    [
        (None, "order"),
        (SagaLabels(workflow_type="Order"), "order"),
        (SagaLabels(workflow_type="Order", reference="invoice 7"), "invoice 7"),
    ],
)
async def test_alert_has_the_business_reference_or_else_the_workflow_id(labels, reference):
    assert (await announce(request("old", labels=labels))).alert.reference == reference


@pytest.mark.parametrize(
    ("step", "change", "is_new"),
    [
        pytest.param("mail#1", {}, False, id="the activity is retried"),
        pytest.param("mail#1", {"until": NOW + 2 * WEEK}, False, id="only the deadline has moved"),
        pytest.param("mail#1", {"asked": NOW + timedelta(milliseconds=1)}, True, id="it is asked again"),
        pytest.param("mail#2", {"key": "order/first/mail#2"}, True, id="another step asks at the same time"),
    ],
)
async def test_each_request_has_one_delivery_and_one_incident(step, change, is_new):
    first, second = (
        await announce(),
        await announce(OLD.model_copy(update={"step": step}), replace(PENDING, **change)),
    )
    assert (second.id != first.id, second.alert.incident_key != first.alert.incident_key) == (is_new, is_new)
    assert second.id.endswith("/order/first")
    assert second.id_reuse_policy is WorkflowIDReusePolicy.REJECT_DUPLICATE


async def test_failed_start_is_an_error_unless_an_earlier_attempt_has_made_it():
    await announce(error=WorkflowAlreadyStartedError("id", "type"))
    with pytest.raises(RPCError):
        await announce(error=RPCError("down", RPCStatusCode.UNAVAILABLE, b""))


async def test_operators_get_one_notice_for_each_tool_if_approvers_are_unstated():
    config = AlertConfig(CONFIG.channels, are_approvers_unstated=True)
    changes = ({}, {"saga": "other/first"}, {"tool": "shop.ship"})
    first, other_saga, other_tool = [
        await announce(OLD.model_copy(update=each), config=config) for each in changes
    ]
    assert (first.input.is_shared, first.input.task_queue) == (True, "shop")
    assert first.id == other_saga.id != other_tool.id
    assert first.id_reuse_policy is WorkflowIDReusePolicy.REJECT_DUPLICATE


@pytest.mark.parametrize(("channels", "is_unstated"), [(CONFIG.channels, False), ((), True)])
async def test_operators_are_not_told_without_a_channel_or_if_approvers_are_stated(channels, is_unstated):
    assert await announce(config=AlertConfig(channels, are_approvers_unstated=is_unstated)) is None


async def test_operators_are_not_told_in_development():
    config = AlertConfig(CONFIG.channels, are_approvers_unstated=True)
    assert await announce(config=config, is_in_development=True) is None


async def test_decided_request_is_not_announced():
    assert await announce(pending=replace(PENDING, key="order/first/other#1")) is None


@pytest.mark.parametrize(
    ("config", "level"), [(CONFIG, logging.INFO), (AlertConfig(CONFIG.channels), logging.WARNING)]
)
async def test_request_is_a_warning_only_if_approvers_have_no_channel(caplog, config, level):
    caplog.set_level(logging.INFO, "rescind")
    assert bool(await announce(config=config)) == (level == logging.INFO)
    command = "rescind approve order/first --step mail#1"
    assert [each.levelno for each in caplog.records if each.message.endswith(command)] == [level]


@pytest.mark.parametrize(
    ("sensitive", "has_keys", "shown"),
    [
        pytest.param((), False, ["shop.mail", "unlock", "sesame", "--digest"], id="nothing is secret"),
        pytest.param(("pin",), False, ["shop.mail", "unlock"], id="a field is sensitive"),
        pytest.param((), True, ["shop.mail"], id="the ledger is encrypted"),
    ],
)
async def test_hidden_argument_is_in_neither_a_copy_nor_a_digest(sensitive, has_keys, shown):
    fields = {"request": {"pin": "sesame", "run": "unlock\nsesame"}, "sensitive": sensitive}
    alert = (await announce(OLD.model_copy(update=fields), has_keys=has_keys)).alert
    text = alert.model_dump_json(exclude={"group_key"})
    assert [word for word in ("shop.mail", "unlock", "sesame", "--digest") if word in text] == shown
    assert alert.is_redacted is has_keys


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        pytest.param("echo `a`\nrm b", r"text=echo \u0060a\u0060\u000arm b", id="a script"),
        pytest.param(["a\nrm b"], "u000arm b", id="in a list"),
        pytest.param(7, "text=7", id="a number"),
    ],
)
async def test_second_line_of_an_argument_does_not_pass_for_part_of_the_first(value, shown):
    assert shown in (await announce(request(value))).alert.text
