"""Configures Temporal's workflow sandbox."""

import dataclasses
import logging
from collections.abc import Iterable

from temporalio.converter import DataConverter, WithSerializationContext, WorkflowSerializationContext
from temporalio.worker import WorkflowRunner
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

from rescind._temporal_compat import NoSerializationContextRunner, is_tested_sdk
from rescind.contract._catalogue import AnyTool

_LOG = logging.getLogger(__name__)
_PASSTHROUGH_MODULES = ("rescind", "pydantic", "pydantic_core", "psycopg", "stamina", "typing_extensions")
_PROBE_CONTEXT = WorkflowSerializationContext(namespace="", workflow_id="")


def with_passthrough(
    runner: SandboxedWorkflowRunner, tools: Iterable[AnyTool], workflows: Iterable[type], *, strict: bool
) -> SandboxedWorkflowRunner:
    """Return the runner with Rescind and the tools' modules passed through the sandbox.

    By default each tool's whole top-level package passes, because the catalogue and provider clients usually live
    there. The sandbox cannot detect non-determinism in such a package, so its workflows are named in a warning. With
    `strict`, only tool modules pass that have no workflow in or below them.
    """
    tool_modules = {str(tool.forward.__module__) for tool in tools}
    packages = {_top_level_package(module) for module in tool_modules} - {"rescind"}
    exposed = [cls for cls in workflows if _top_level_package(cls.__module__) in packages - {"__main__"}]
    if strict:
        packages = {name for name in tool_modules if not any(_is_defined_in(name, cls) for cls in exposed)}
    elif exposed:
        _LOG.warning(
            "These workflows run outside Temporal's sandbox, so non-deterministic code in them is not detected: %s. "
            "They share a package with tools (%s), which is passed through. Replay their histories with "
            "RescindPlugin(strict_sandbox=True), then enable that option.",
            ", ".join(sorted(cls.__name__ for cls in exposed)),
            ", ".join(sorted({_top_level_package(cls.__module__) for cls in exposed})),
        )
    restrictions = runner.restrictions.with_passthrough_modules(*_PASSTHROUGH_MODULES, *sorted(packages))
    return dataclasses.replace(runner, restrictions=restrictions)


def _top_level_package(module: str) -> str:
    return module.partition(".")[0]


def _is_defined_in(module: str, cls: type) -> bool:
    return f"{cls.__module__}.".startswith(f"{module}.")


def skip_serialization_context(runner: WorkflowRunner, converter: DataConverter) -> WorkflowRunner:
    """Return a faster runner if the converter uses no serialization context. A custom runner is kept."""
    if (
        not is_tested_sdk()
        or type(runner) is not SandboxedWorkflowRunner
        or _uses_serialization_context(converter)
    ):
        return runner
    return NoSerializationContextRunner(restrictions=runner.restrictions, runner_class=runner.runner_class)


def _uses_serialization_context(converter: DataConverter) -> bool:
    parts = (converter.payload_codec, converter.failure_converter)
    return (
        converter.external_storage is not None
        or any(isinstance(part, WithSerializationContext) for part in parts)
        # Every composite converter accepts a context, but returns itself if none of its members uses it.
        or converter.payload_converter is not converter.with_context(_PROBE_CONTEXT).payload_converter
    )
