"""The truthful declarations for each provider, and the activities and tools that they describe."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, cast

from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Tool,
    Unknown,
    idempotency_key,
    undoable,
)
from rescind.evidence import REFUSED, Evidence
from tests.system.providers import fakes
from tests.system.providers.fakes import LAG_SECONDS, Party, Provider

PROVIDERS: dict[str, Provider] = {}
"""The providers of the running cells, by the order that their sagas process."""

TIMEOUT = timedelta(seconds=240)
"""Never reached: a call is held while a neighbour's whole saga runs, on a busy machine."""

RETRIES = Retries(maximum_attempts=2, initial_interval=timedelta(milliseconds=50))

_VERIFY_WITHIN = timedelta(seconds=LAG_SECONDS + 15)
"""On a busy machine, the deadline also counts a slow delivery of the undo's task."""

_LIMITS: dict[str, Any] = {
    "undo_timeout": TIMEOUT,
    "undo_retries": Retries(maximum_attempts=5, initial_interval=timedelta(seconds=LAG_SECONDS / 10)),
}


@dataclass(frozen=True)
class Declaration:
    """What an author states about a provider.

    Every `undoable` but the bare one lists the provider's definite error in `refused`, if that is true. Its
    compensation receives the call's result. These words add to that:

    | Word | Statement |
    |---|---|
    | `bare` | The other words are what a refusal prints for the provider's kind of write |
    | `creates`, `restores` | That option; `restores` comes with `state` and `acts_on` |
    | `undo_idempotent` | That option is True. Otherwise it is False if the step has neither a lookup nor `state` |
    | `by_key`, `by_arguments` | A lookup |
    | `partial`, `complete` | The lookup reports partial or pending work as such, or finds only complete work |
    | `idempotent`, `not_idempotent` | `idempotent=True` or `False` |
    | `unsure` | `undo_if_unsure`, with a compensation that takes only the arguments |
    | `effect_id`, `system`, `delay` | That option; `delay` is `max_provider_delay` |
    | `independent` | `detect_conflicts=False` |
    | `lock` | `acts_on` and `lock=True` |
    | `checks_owner` | The result includes the key, and the compensation deletes only a row that has it |
    | `raises` | The activities turn an error value into an exception |
    | `unkeyed_undo` | The compensation sends no key |
    | `tool` | A `Tool` that marks its writes with its key |

    Attributes:
        is_recommended: docs/providers.md or docs/tools.md recommends it for this provider.
    """

    provider: type[Provider]
    words: tuple[str, ...]
    is_recommended: bool = False

    def __contains__(self, word: str) -> bool:
        return word in self.words

    @property
    def name(self) -> str:
        """The name of the forward activity."""
        return f"{self.provider.__name__}-{'+'.join(self.words)}"

    @property
    def has_lookup(self) -> bool:
        """Whether it has a lookup, as every `Tool` here does."""
        return any(word in self for word in ("by_key", "by_arguments", "tool"))


_NEW_RECORD = "creates not_idempotent"
_GET_OR_CREATE = "by_arguments idempotent effect_id"
_SHORTEST = {
    fakes.GetOrCreate: _GET_OR_CREATE,
    fakes.SeveralWrites: _GET_OR_CREATE,
    fakes.Setter: "restores idempotent",
    fakes.Tally: "independent not_idempotent",
}


def _declare(provider: type[Provider], *others: str, recommended: tuple[str, ...]) -> list[Declaration]:
    return [
        Declaration(provider, tuple(words.split()), is_recommended=words in recommended)
        for words in (f"bare {_SHORTEST.get(provider, _NEW_RECORD)}", *others, *recommended)
    ]


DECLARATIONS = [
    *_declare(
        fakes.Keys,
        "creates idempotent undo_idempotent",
        "by_arguments idempotent",
        "by_arguments idempotent effect_id",
        recommended=("by_key idempotent", "tool"),
    ),
    *_declare(
        fakes.NoKeys,
        "by_arguments not_idempotent",
        recommended=("by_arguments not_idempotent effect_id lock", "by_key not_idempotent"),
    ),
    *_declare(
        fakes.GetOrCreate,
        "by_arguments not_idempotent",
        "by_arguments idempotent",
        "by_key idempotent",
        recommended=("by_arguments idempotent effect_id", "tool"),
    ),
    *_declare(fakes.Setter, recommended=("restores idempotent lock", "tool")),
    *_declare(fakes.Tally, recommended=("by_key idempotent independent",)),
    *_declare(
        fakes.SeveralWrites,
        "by_arguments idempotent",
        "by_arguments complete idempotent unsure",
        recommended=("by_arguments partial idempotent effect_id", "tool"),
    ),
    *_declare(
        fakes.LaggingReads,
        "by_key not_idempotent",
        "by_arguments not_idempotent delay",
        recommended=("by_key not_idempotent delay", "tool delay"),
    ),
    *_declare(
        fakes.SlowUndo,
        "by_key idempotent unkeyed_undo",
        recommended=("by_key idempotent",),
    ),
    *_declare(
        fakes.ReusedIds,
        "by_arguments not_idempotent effect_id",
        "by_key not_idempotent",
        recommended=("by_key not_idempotent independent checks_owner", "tool"),
    ),
    *_declare(fakes.RetryingClient, "by_arguments not_idempotent", recommended=("by_key not_idempotent",)),
    *_declare(fakes.ErrorValues, "by_key idempotent", recommended=("by_key idempotent raises",)),
    *_declare(
        fakes.ConfirmsLater,
        "creates idempotent undo_idempotent",
        "by_key partial not_idempotent",
        recommended=("by_key partial idempotent", "tool"),
    ),
    *_declare(
        fakes.OtherAccount,
        "creates idempotent undo_idempotent system",
        "by_key idempotent",
        recommended=("by_key idempotent system", "tool system"),
    ),
]


def _get_party() -> Party:
    return cast("Party", (activity.info().workflow_id or "").rpartition("/")[2])


def _build_options(declared: Declaration) -> dict[str, Any]:
    """Return the options that `Tool` and `undoable` share."""
    by_word: dict[str, dict[str, Any]] = {
        "delay": {"max_provider_delay": timedelta(seconds=LAG_SECONDS + 0.2)},
        "system": {"system": lambda request: PROVIDERS[request.order].account},
        "effect_id": {"effect_id": lambda request, result: f"{request.order}/{result}"},
        "creates": {"creates": True},
        "restores": {"restores": "plan", "acts_on": ("orders/{order}",)},
        "lock": {"acts_on": ("orders/{order}",), "lock": True},
        "independent": {"detect_conflicts": False},
        "idempotent": {"idempotent": True},
        "not_idempotent": {"idempotent": False},
        "unsure": {"undo_if_unsure": True},
    }
    limits = _LIMITS | ({"verify_within": _VERIFY_WITHIN} if declared.has_lookup else {})
    return limits | {name: value for word in declared.words for name, value in by_word.get(word, {}).items()}


def _is_unfinished(provider: Provider, found: list[fakes.Entry]) -> bool:
    return len(found) < provider.parts or any(entry.is_pending for entry in found)


def _build_lookup(declared: Declaration) -> Any:
    def find(order: str, key: str | None) -> Any:
        provider = PROVIDERS[order]
        found = provider.search(key)
        is_partial = _is_unfinished(provider, found)
        if not found or (is_partial and "complete" in declared):
            return None
        result = provider.to_result(found[-1])
        result = [result, key] if "checks_owner" in declared else result
        return Applied(result=result, partial=True) if is_partial and "partial" in declared else result

    async def find_by_key(order: str) -> Any:
        return find(order, idempotency_key())

    async def find_by_arguments(order: str) -> Any:
        return find(order, None)

    return find_by_key if "by_key" in declared else find_by_arguments


def _declare_setter(declared: Declaration, options: dict[str, Any]) -> list[Any]:
    @activity.defn(name=declared.name)
    async def set_plan(order: str, plan: str = "gold") -> None:
        await PROVIDERS[order].write(_get_party(), None)

    @activity.defn(name=f"{declared.name}-undo")
    async def restore_plan(order: str, plan: str) -> None:
        await PROVIDERS[order].undo(_get_party(), None, result=plan)

    async def get_plan(order: str) -> str:
        return "gold" if PROVIDERS[order].search(None) else "basic"

    undoable(set_plan, undo=restore_plan, state=get_plan, **options)
    return [set_plan, restore_plan]


def declare_activities(declared: Declaration) -> list[Any]:
    """Call `undoable`, and return the activities to register."""
    options = _build_options(declared)
    if "bare" not in declared and declared.provider is not fakes.RetryingClient:
        options["refused"] = ["Declined"]
    if "restores" in declared:
        return _declare_setter(declared, options)
    sends_key = declared.provider.needs_key or "by_key" in declared

    def check(response: Any) -> Any:
        if "raises" in declared and response and "error" in response:
            raise fakes.to_error(response["error"])
        return response

    def get_undo_key() -> str | None:
        return idempotency_key() if sends_key and "unkeyed_undo" not in declared else None

    @activity.defn(name=declared.name)
    async def write(order: str) -> Any:
        key = idempotency_key() if sends_key else None
        result = check(await PROVIDERS[order].write(_get_party(), key))
        return [result, key] if "checks_owner" in declared else result

    @activity.defn(name=f"{declared.name}-undo")
    async def undo_order(order: str) -> Any:
        return check(await PROVIDERS[order].undo(_get_party(), get_undo_key()))

    @activity.defn(name=f"{declared.name}-undo")
    async def undo_result(order: str, result: Any) -> Any:
        target = {"key": result[1]} if "checks_owner" in declared else {"result": result}
        return check(await PROVIDERS[order].undo(_get_party(), get_undo_key(), **target))

    takes_result = "unsure" not in declared
    if takes_result:
        options["undo_args"] = lambda arguments, result: [arguments.order, result]
    if declared.has_lookup:
        options |= {"lookup": _build_lookup(declared), "lookup_by_key": "by_key" in declared}
        options.setdefault("creates", not any(map(options.get, ("lookup_by_key", "effect_id", "lock"))))
    else:
        options["undo_idempotent"] = "undo_idempotent" in declared
    undo = undo_result if takes_result else undo_order
    undoable(write, undo=undo, **options)
    return [write, undo]


class Order(Request):
    """The request of every `Tool`."""

    order: str


def _classify(error: BaseException) -> Evidence | None:
    return REFUSED if getattr(error, "type", None) == "Declined" else None


def build_tool(declared: Declaration) -> Tool[Order, Result]:
    """Return a tool that removes only what carries its key, and has changed nothing if nothing does."""
    is_shared = declared.provider.is_shared

    @activity.defn(name=declared.name)
    async def write(call: Call[Order]) -> Result:
        provider = PROVIDERS[call.request.order]
        await provider.write(_get_party(), call.key)
        return Result(changed=not is_shared or bool(provider.search(call.key)))

    @activity.defn(name=f"{declared.name}-undo")
    async def undo(receipt: Receipt[Order, Result]) -> Restoration:
        call = receipt.call
        await PROVIDERS[call.request.order].undo(_get_party(), call.undo_key, key=call.key)
        return Restoration.exact()

    @activity.defn(name=f"{declared.name}-find")
    async def find(call: Call[Order]) -> Applied[Result] | Absent | Unknown:
        provider = PROVIDERS[call.request.order]
        found = provider.search(call.key)
        return Applied(result=Result(), partial=_is_unfinished(provider, found)) if found else Absent()

    return Tool(
        name=f"providers.{declared.provider.__name__.lower()}",
        description="Write to a fake provider.",
        forward=write,
        compensate=undo,
        lookup=find,
        is_reversible=True,
        classify_error=_classify,
        timeout=TIMEOUT,
        retries=RETRIES,
        **({"acts_on": ("orders/{order}",), "detect_conflicts": True} if is_shared else {}),
        **_build_options(declared),
    )
