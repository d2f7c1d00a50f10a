"""A get-or-create: adding a user to a group succeeds if the user is already a member."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import GetOrCreate, Saga, undoable

with workflow.unsafe.imports_passed_through():
    from fake_api import api
    from rescind.evidence import http

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
def add_member(group: str, user: str) -> str:
    return api.put(f"/groups/{group}/{user}").raise_for_status().json()["id"]


@activity.defn
def remove_member(group: str, user: str) -> None:
    api.delete(f"/groups/{group}/{user}").raise_for_status()


def find_member(group: str, user: str) -> str | None:
    response = api.get(f"/groups/{group}/{user}")
    return None if response.status_code == 404 else response.raise_for_status().json()["id"]


undoable(
    add_member,
    undo=remove_member,
    writes=GetOrCreate("{group}/{user}", lookup=find_member),
    idempotent=True,
    undoes_remainder=True,
    classify_error=http.proves,
)


@workflow.defn
class JoinGroup:
    @workflow.run
    async def run(self, group: str, user: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(add_member, args=[group, user], **OPTIONS)
            await saga.commit(final=True)
