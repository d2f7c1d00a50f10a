"""The three activities of a `Tool` that changes a member's plan, for records without a column for an idempotency key.

- The step saves the old and new values with `remember(SetFields.of(...))`, and then writes.
- The lookup calls `fields.missing_from(record)` to learn whether the new values are there.
- The compensation writes the old values that `fields.back(record)` returns. That method reports a conflict if a field
  has changed again. It cannot notice that a program outside Rescind has written the same value as the step, so that
  write is undone too.
"""

from temporalio import activity

from club import read_member, update_member  # your client
from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    SetFields,
    Unknown,
    remember,
    remembered,
)


class ChangePlan(Request):
    member: str
    plan: str


@activity.defn
async def change_plan(call: Call[ChangePlan]) -> Result:
    fields = await remember(SetFields.of(await read_member(call.request.member), plan=call.request.plan))
    if fields.changes:
        await update_member(call.request.member, fields.left)
    return Result(changed=fields.changes)


@activity.defn
async def restore_plan(receipt: Receipt[ChangePlan, Result]) -> Restoration:
    member, fields = receipt.call.request.member, receipt.before_as(SetFields)
    previous = fields.back(await read_member(member)) if fields else {}
    if not previous:
        return Restoration.nothing("already restored")
    await update_member(member, previous)
    return Restoration.exact()


@activity.defn
async def find_plan(call: Call[ChangePlan]) -> Applied[Result] | Absent | Unknown:
    fields = remembered(SetFields)
    if fields is None:
        return Absent()
    missing = fields.missing_from(await read_member(call.request.member))
    return missing or Applied(result=Result(changed=fields.changes))
