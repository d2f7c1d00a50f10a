"""A workflow that runs the commands in its input and then those that a test signals."""

from contextlib import suppress
from datetime import timedelta

from pydantic import BaseModel
from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

with workflow.unsafe.imports_passed_through():
    from rescind import Saga, StepFailed, saga_part
    from tests.rescind.worker.isolation import club


class Script(BaseModel):
    """A command is a keyword, an activity, or `TOOL VALUE [MEMBER]`."""

    member: str
    commands: list[str]
    locks: list[str] = []
    timeout: float = 300
    once: bool = False


@saga_part
@workflow.defn
class LateReward:
    """A child saga whose only step waits for a signal."""

    may_proceed = False

    @workflow.signal
    def proceed(self) -> None:
        self.may_proceed = True

    @workflow.run
    async def run(self, member: str) -> None:
        await workflow.wait_condition(lambda: self.may_proceed)
        await workflow.execute_activity(
            club.club_reward, member, start_to_close_timeout=timedelta(seconds=30)
        )


@workflow.defn
class Scripted:
    """Runs commands in one saga."""

    @workflow.init
    def __init__(self, script: Script) -> None:
        self.script, self.commands = script, list(script.commands)
        self.is_entered = False
        self.refusals: list[str] = []

    @workflow.signal
    def send(self, command: str) -> None:
        self.commands += command.split(";")

    @workflow.query
    def is_idle(self) -> bool:
        return self.is_entered and not self.commands

    @workflow.run
    async def run(self, script: Script) -> list[str]:
        timeout = timedelta(seconds=script.timeout)
        async with Saga(
            locks=script.locks, lock_timeout=timeout, once=script.once, approved=["club.permanent"]
        ) as saga:
            self.is_entered = True
            while (command := await self._peek()) not in ("commit", "seal"):
                await self._execute(saga, command)
                self.commands.pop(0)
            await saga.commit()
        if self.commands.pop(0) == "seal" and await self._peek() == "fail":
            raise ApplicationError("failed after the block")
        return self.refusals

    async def _peek(self) -> str:
        await workflow.wait_condition(lambda: bool(self.commands))
        return self.commands[0]

    async def _execute(self, saga: Saga, command: str) -> None:
        name, _, rest = command.partition(" ")
        match name:
            case "fail":
                raise ApplicationError("planned failure")
            case "continue":
                workflow.continue_as_new(self.script.model_copy(update={"commands": self.commands[1:]}))
            case "child":
                await saga.child(Scripted.run, self.script.model_copy(update={"commands": rest.split(",")}))
            case "abandon":
                await workflow.execute_child_workflow(
                    LateReward.run,
                    self.script.member,
                    id=f"{workflow.info().workflow_id}/abandoned",
                    parent_close_policy=workflow.ParentClosePolicy.ABANDON,
                )
            case "rollback":
                with suppress(ApplicationError):
                    async with saga.savepoint():
                        await self._execute(saga, rest)
                        await self._execute(saga, "fail")
            case "try":
                try:
                    await self._execute(saga, rest)
                except StepFailed as error:
                    self.refusals += [error.message] * error.absent
            case _ if name in club.TOOLS:
                value, _, member = rest.partition(" ")
                await saga.step(
                    club.TOOLS[name],
                    club.Update(
                        member=member or self.script.member, value=value, comment=workflow.info().workflow_id
                    ),
                )
            case _:
                await workflow.execute_activity(
                    f"club_{name}",
                    self.script.member,
                    start_to_close_timeout=timedelta(seconds=30),
                    retry_policy=RetryPolicy(maximum_attempts=1, initial_interval=timedelta(hours=1)),
                )
