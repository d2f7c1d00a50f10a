"""The worker's link to the optional layers: every worker serves their activities, and imports them on first use.

A worker must register all its activities when it is created, but should not import a layer, such as plans, that its
application does not use. It therefore registers a proxy under each activity's name, which imports the layer when it is
first called. The two tables below repeat those names, so a layer's new activity or tool must be added to them.
"""

import asyncio
import functools
import importlib
import sys
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, get_type_hints

from pydantic import BaseModel, JsonValue, RootModel
from temporalio import activity

from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import ForwardInput, SettleInput, UndoInput
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._temporal_compat import get_activity_name

Activities = Sequence[Callable[..., Any]]

_ACTIVITY_NAMES_BY_LAYER = {
    "rescind.plans": ("rescind.check_plan", "rescind.check_rest", "rescind.clean_stand"),
    "rescind.agents": ("rescind.without_secrets",),
}
"""The module `_activities` of each layer creates these in `create_activities(runtime)`."""


class _LayerTool(NamedTuple):
    """What a worker needs to know about a layer's tool before it has imported the layer.

    Attributes:
        layer: The package whose `_activities.TOOLS` has the tool.
        inputs: The input type of each of the tool's activities, by name. Interceptors read these inputs before the
            proxy runs, so they cannot be `_JsonInput`.
    """

    layer: str
    inputs: Mapping[str, type]


_TOOLS = {
    "plan.go_on": _LayerTool(
        layer="rescind.plans",
        inputs={"plan.go_on": ForwardInput, "plan.go_back": UndoInput, "plan.find_going_on": SettleInput},
    )
}


class _JsonInput(RootModel[JsonValue]):
    """An input whose model is not imported yet. Unlike `RawValue`, it works with every payload converter."""


class WorkerCatalogue(Catalogue):
    """A worker's own tools and those of the layers. Looking up one of the latter, or iterating, imports its layer."""

    def __init__(self, tools: Iterable[AnyTool]) -> None:
        super().__init__(tools)
        if reserved_names := self._tools.keys() & _TOOLS.keys():
            raise ToolRefused(
                next(iter(reserved_names)), ["one of Rescind's own tools has this name; choose another"]
            )
        self._tools = ChainMap(dict(self._tools), _LayerTools())  # type: ignore[arg-type]  # nothing writes to it


class _LayerTools(Mapping[str, AnyTool]):
    """The layers' tools by name. Reading one imports its layer."""

    def __getitem__(self, name: str) -> AnyTool:
        tools: Catalogue = _import_layer(_TOOLS[name].layer).TOOLS
        return tools[name]

    def __iter__(self) -> Iterator[str]:
        return iter(_TOOLS)

    def __len__(self) -> int:
        return len(_TOOLS)


def create_layer_activities(runtime: WorkerRuntime) -> Activities:
    """Return the layers' activities that belong to no tool."""

    def serve(layer: str, names: Iterable[str]) -> Activities:
        inputs = dict.fromkeys(names, _JsonInput)
        return _serve(layer, inputs, lambda: _import_layer(layer).create_activities(runtime))

    return [function for layer, names in _ACTIVITY_NAMES_BY_LAYER.items() for function in serve(layer, names)]


def create_layer_tool_activities(create: Callable[[str], Activities]) -> dict[str, Activities]:
    """Return the activities of each of the layers' tools. `create` receives a tool's name."""
    return {
        name: _serve(tool.layer, tool.inputs, functools.partial(create, name))
        for name, tool in _TOOLS.items()
    }


def _serve(layer: str, inputs: Mapping[str, type], create: Callable[[], Activities]) -> Activities:
    """Return the activities if the program has imported their layer, and otherwise proxies with the same names."""
    if layer in sys.modules:
        return create()
    create = functools.cache(create)  # the proxies share one set of real activities
    return [_create_proxy(layer, name, input_type, create) for name, input_type in inputs.items()]


def _create_proxy(
    layer: str, name: str, input_type: type, create: Callable[[], Activities]
) -> Callable[..., Any]:
    """Return an activity that imports the layer, and then calls the activity of the same name from `create`.

    If the input type is `_JsonInput`, that activity must name its parameter `params` and annotate it with a model.
    """

    async def proxy(params: BaseModel) -> Any:
        await asyncio.to_thread(_import_layer, layer)  # other activities run on this event loop
        function = next(function for function in create() if get_activity_name(function) == name)
        if isinstance(params, _JsonInput):
            model = get_type_hints(function)["params"]
            params = model.model_validate_json(params.model_dump_json())
        return await function(params)

    proxy.__annotations__ = {"params": input_type}  # the SDK decodes the input as this type
    return activity.defn(name=name)(proxy)


def _import_layer(layer: str) -> Any:
    return importlib.import_module(f"{layer}._activities")
