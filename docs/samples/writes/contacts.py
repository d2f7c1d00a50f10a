"""An upsert: the call creates a contact or replaces it, so the compensation deletes it or puts the old one back."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Overwrite, Saga, undoable

with workflow.unsafe.imports_passed_through():
    from fake_api import api
    from rescind.evidence import http

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
def put_contact(email: str, fields: dict[str, str]) -> None:
    api.put(f"/contacts/{email}", json=fields).raise_for_status()


def get_contact(email: str) -> dict[str, str] | None:
    response = api.get(f"/contacts/{email}")
    return None if response.status_code == 404 else response.raise_for_status().json()


@activity.defn
def restore_contact(email: str, fields: dict[str, str] | None) -> None:
    if fields is None:
        api.delete(f"/contacts/{email}").raise_for_status()
    else:
        put_contact(email, fields)


undoable(
    put_contact,
    undo=restore_contact,
    writes=Overwrite("contacts/{email}", state=get_contact, restores="fields"),
    idempotent=True,
    undo_idempotent=True,
    classify_error=http.proves,
)


@workflow.defn
class SaveContact:
    @workflow.run
    async def run(self, email: str, fields: dict[str, str]) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(put_contact, args=[email, fields], **OPTIONS)
            await saga.commit(final=True)
