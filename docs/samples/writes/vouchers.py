"""A message: the call cannot be undone, so it must happen at most once."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Create, Risk, Saga, idempotency_key, undoable

with workflow.unsafe.imports_passed_through():
    from fake_api import api
    from rescind.evidence import http

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
def send_voucher(to: str, code: str) -> str:
    headers = {"Idempotency-Key": idempotency_key()}
    response = api.post("/messages", json={"to": to, "text": code}, headers=headers)
    return response.raise_for_status().json()["id"]


def find_message() -> str | None:
    found = api.get("/messages", params={"key": idempotency_key()}).raise_for_status().json()
    return found[0]["id"] if found else None


undoable(
    send_voucher,
    undo=None,
    risk=Risk.HIGH,
    writes=Create(lookup=find_message),
    idempotent=True,
    classify_error=http.proves,
)


@workflow.defn
class SendVoucher:
    @workflow.run
    async def run(self, to: str, code: str) -> None:
        async with Saga(pivot=send_voucher, approved=[send_voucher]) as saga:
            await workflow.execute_activity(send_voucher, args=[to, code], **OPTIONS)
            await saga.commit(final=True)
