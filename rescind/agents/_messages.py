"""What the workflow of an agent, its worker, and whoever asks the model tell each other."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, JsonValue
from temporalio import workflow
from temporalio.exceptions import ApplicationError

WITHOUT_SECRETS = "rescind.without_secrets"


RUN_AGENT = "rescind.RunAgent"
"""The name of the workflow in which a model works towards a goal, step by step."""


AGENT_REFUSED = "AgentRefused"
"""The type of the failure of an agent that was refused before anything was begun."""


def refused(why: str, remedy: str) -> ApplicationError:
    """An agent that can't run as it is; nothing of it was begun."""
    return ApplicationError(f"{why}. Nothing was begun. {remedy}", type=AGENT_REFUSED, non_retryable=True)


THINK = "rescind.think"
"""The name of the activity that asks the model what to do next."""


class _Told(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Said(_Told):
    """What others have said, and how many bytes of it a model hears at most."""

    said: JsonValue
    longest: int


async def cleaned(said: JsonValue, longest: int) -> JsonValue:
    """What others have said, cut, and without the secrets that workers know: the model's provider is somebody else.

    Only a worker knows its secrets, so this is a local activity: one event in the history, and no queue.
    """
    told: JsonValue = await workflow.execute_local_activity(
        WITHOUT_SECRETS,
        Said(said=said, longest=longest),
        start_to_close_timeout=timedelta(seconds=10),
        summary="take secrets out of what a model is told",
    )
    return told


class AgentOrder(_Told):
    """Asks for a goal to be reached by a model that sees what came of each step before it decides on the next.

    Attributes:
        goal: What is to be done, in a person's words.
        model: The model as pydantic-ai names it, `provider:name`.
        tools: Names of the tools that it may call; every other one is unknown to it.
        pre_approved: Those of them that can't be undone and may run without asking anybody.
        approval_within: How long people may take, each time that they are asked.
        task_queue: Where the worker polls that asks the model, and has the provider's key; None for the workflow's own.
        requests: How often the model is asked at most; then everything is undone.
        calls: Calls of tools at most; then everything is undone.
        returns: How often the model may take a part back, and try another way.
        patience: Seconds that one answer may take.
    """

    goal: str = Field(min_length=1, max_length=2_000)
    model: str = Field(min_length=1, max_length=200)
    tools: list[str] = Field(min_length=1)
    pre_approved: list[str] = []
    approval_within: timedelta = timedelta(days=1)
    task_queue: str | None = Field(default=None, min_length=1)
    requests: int = Field(default=50, ge=1, le=100)
    calls: int = Field(default=100, ge=1, le=500)
    returns: int = Field(default=5, ge=0, le=50)
    patience: float = Field(default=120.0, gt=0, le=3_600)


class AgentDone(_Told):
    """An agent that has said that the goal is reached; everything that it did stands.

    Attributes:
        words: Its last words, which nobody has checked.
        requests: How often it was asked.
    """

    words: str
    requests: int


class Function(_Told):
    """One function as a model is shown it.

    Attributes:
        name: Its name, without dots.
        description: What it does, and how it is undone.
        parameters: The JSON schema of its arguments.
        strict: Whether the schema has the form of OpenAI's strict mode.
        alone: Whether nothing else may run beside it: it has no undo, or it undoes.
    """

    name: str
    description: str
    parameters: dict[str, Any]
    strict: bool
    alone: bool


class Called(_Told):
    """A call in a model's answer.

    Attributes:
        call: Its id.
        function: The function's name, as the model wrote it.
        arguments: Its arguments, in the model's own JSON.
    """

    call: str
    function: str
    arguments: str


class Heard(_Told):
    """What the model hears of one call; without a call it is said by the program."""

    call: str = ""
    function: str = ""
    words: str


class Turn(_Told):
    """An answer of the model as its client keeps it, and what the model has heard since."""

    said: JsonValue
    heard: list[Heard]


class Thinking(_Told):
    """Asks the model what to do next."""

    goal: str
    model: str
    functions: list[Function]
    turns: list[Turn]
    patience: float


class Thought(_Told):
    """What the model wants.

    Attributes:
        said: The whole answer, as its client keeps it.
        words: What it says beside its calls.
        calls: What it calls for.
    """

    said: JsonValue
    words: str
    calls: list[Called]
