"""One step of each kind. The activities are methods, and take a request object."""

from dataclasses import dataclass
from datetime import timedelta

from temporalio import activity, workflow

from rescind import Create, CreateNamed, GetOrCreate, Increment, Overwrite, Saga, idempotency_key, undoable

with workflow.unsafe.imports_passed_through():
    from fake_cloud import CardDeclined, Cloud, LoginExists

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@dataclass
class Signup:
    tenant: str
    group: str
    plan: str


@dataclass
class App:
    cloud: Cloud

    @activity.defn
    async def charge(self, request: Signup) -> str:
        return self.cloud.book("cents", request.tenant, 5000, key=idempotency_key())

    @activity.defn
    async def refund(self, payment: str) -> None:
        self.cloud.reverse("cents", payment, 5000)

    async def find_entry(self, request: Signup) -> str | None:
        entry = self.cloud.search(request.tenant, key=idempotency_key())
        return entry.id if entry and not entry.is_reversed else None

    @activity.defn
    async def add_points(self, request: Signup) -> str:
        return self.cloud.book("points", request.tenant, 10, key=idempotency_key())

    @activity.defn
    async def subtract_points(self, entry: str) -> None:
        self.cloud.reverse("points", entry, 10)

    @activity.defn
    async def add_login(self, request: Signup) -> None:
        if request.tenant in self.cloud.logins:
            raise LoginExists(request.tenant)
        self.cloud.logins.add(request.tenant)

    @activity.defn
    async def delete_login(self, request: Signup) -> None:
        self.cloud.logins.discard(request.tenant)

    async def find_login(self, request: Signup) -> bool | None:
        return request.tenant in self.cloud.logins or None

    @activity.defn
    async def join(self, request: Signup) -> None:
        self.cloud.members.add((request.group, request.tenant))

    @activity.defn
    async def leave(self, request: Signup) -> None:
        self.cloud.members.discard((request.group, request.tenant))

    async def find_member(self, request: Signup) -> bool | None:
        return (request.group, request.tenant) in self.cloud.members or None

    @activity.defn
    async def set_tier(self, request: Signup) -> None:
        self.cloud.plans[request.tenant] = request.plan

    async def get_tier(self, request: Signup) -> str:
        return self.cloud.plans[request.tenant]

    @activity.defn
    async def delete_trial(self, request: Signup) -> None:
        self.cloud.trials.pop(request.tenant, None)

    async def get_trial(self, request: Signup) -> str | None:
        return self.cloud.trials.get(request.tenant)

    @activity.defn
    async def restore_trial(self, request: Signup, old: str | None) -> None:
        if old is None:
            self.cloud.trials.pop(request.tenant, None)
        else:
            self.cloud.trials[request.tenant] = old


undoable(
    App.charge,
    undo=App.refund,
    writes=Create(lookup=App.find_entry),
    idempotent=True,
    undoes_remainder=True,
    rejected=[CardDeclined],
)
undoable(
    App.add_points,
    undo=App.subtract_points,
    writes=Increment(lookup=App.find_entry),
    idempotent=True,
    undo_idempotent=True,
)
undoable(
    App.add_login,
    undo=App.delete_login,
    writes=CreateNamed("logins/{request.tenant}", lookup=App.find_login),
    idempotent=False,
    undoes_remainder=True,
    rejected=[LoginExists],
)
undoable(
    App.join,
    undo=App.leave,
    writes=GetOrCreate("{request.group}/{request.tenant}", lookup=App.find_member),
    idempotent=True,
    undoes_remainder=True,
)
undoable(
    App.set_tier,
    undo=App.set_tier,
    writes=Overwrite("plans/{request.tenant}", state=App.get_tier, restores="request.plan"),
    idempotent=True,
)
undoable(
    App.delete_trial,
    undo=App.restore_trial,
    writes=Overwrite("trials/{request.tenant}", state=App.get_trial, restores="old"),
    idempotent=True,
    undo_idempotent=True,
)


@workflow.defn
class Onboard:
    @workflow.run
    async def run(self, request: Signup) -> None:
        async with Saga() as saga:
            for step in (App.add_login, App.join, App.set_tier, App.delete_trial, App.add_points, App.charge):
                await workflow.execute_activity_method(step, request, **OPTIONS)
            await saga.commit(final=True)
