"""The workload of the isolation benchmark: sagas that set the status of in-memory records."""

from collections import defaultdict
from dataclasses import dataclass, field
from datetime import timedelta

from pydantic import BaseModel
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Call, Receipt, Request, Restoration, Result, Retries, Saga, SetFields, Tool, remember
from rescind.evidence import NothingHappened

INITIAL = "new"


@dataclass
class SharedRecord:
    """A record, with the saga and status of each successful request in order, including no-ops."""

    status: str = INITIAL
    requests: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])


RECORDS: defaultdict[str, SharedRecord] = defaultdict(SharedRecord)


class SetStatus(Request):
    """Set a record's status on behalf of a saga."""

    saga: str
    record: str
    status: str


@activity.defn
async def set_status(call: Call[SetStatus]) -> Result:
    """Write the status if the record still has the one that was read."""
    request, record = call.request, RECORDS[call.request.record]
    fields = await remember(SetFields.of({"status": record.status}, status=request.status))
    if record.status != fields.was["status"]:
        raise NothingHappened("the record was changed concurrently")
    record.status = request.status
    record.requests.append((request.saga, request.status))
    return Result(changed=fields.changes)


@activity.defn
async def restore_status(receipt: Receipt[SetStatus, Result]) -> Restoration:
    """Restore the previous status."""
    record, fields = RECORDS[receipt.call.request.record], receipt.before_as(SetFields)
    if fields and (previous := fields.back({"status": record.status})):
        record.status = str(previous["status"])
    return Restoration.exact()


_RETRY_INTERVAL = timedelta(milliseconds=50)

SET_STATUS = Tool(
    name="records.set_status",
    description="Set a record's status.",
    forward=set_status,
    compensate=restore_status,
    is_reversible=True,
    acts_on=("records/{record}",),
    retries=Retries(tries=50, first_wait=_RETRY_INTERVAL, longest_wait=_RETRY_INTERVAL),
)


class Change(BaseModel):
    """The input of `ChangeRecords`."""

    saga: str
    records: list[str]
    status: str
    fails: bool
    lock: bool


@workflow.defn
class ChangeRecords:
    """Sets the status of several records."""

    @workflow.run
    async def run(self, change: Change) -> None:
        """Set them, then fail or commit."""
        async with Saga(locks=[f"records/{name}" for name in change.records if change.lock]) as saga:
            for name in change.records:
                await saga.step(SET_STATUS, SetStatus(saga=change.saga, record=name, status=change.status))
            if change.fails:
                raise ApplicationError("planned failure")
            await saga.commit()
