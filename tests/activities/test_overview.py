"""What `activities/` shows about the workflows' steps is what the worker runs."""

import ast
import importlib
import inspect
import re

import pytest

import activities
from activities.catalogue import ACTIVITIES, TOOLS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from workflows.book_trip import BookTrip
from workflows.fulfil_order import FulfilOrder
from workflows.provision_environment import ProvisionEnvironment

STEP_CALLS = ("saga.step", "workflow.execute_activity")
each_workflow = pytest.mark.parametrize("workflow", [ProvisionEnvironment, FulfilOrder, BookTrip])


def read_overview(workflow: type) -> list[tuple[str, ...]]:
    """Return the step, module, activity, compensation and lookup of each of the workflow's rows."""
    section = re.search(rf"^ *{workflow.__name__}\n(.*?)\n\n", activities.__doc__, re.MULTILINE | re.DOTALL)
    return [tuple(row.split()[-5:]) for row in section[1].splitlines()]


@each_workflow
def test_overview_lists_each_step_with_the_module_that_the_workflow_imports(workflow: type) -> None:
    nodes = list(ast.walk(ast.parse(inspect.getsource(inspect.getmodule(workflow)))))
    imports = (node for node in nodes if isinstance(node, ast.ImportFrom))
    origins = {alias.name: node.module for node in imports for alias in node.names}
    calls = (node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) in STEP_CALLS)
    steps = {ast.unparse(call.args[0]) for call in calls}
    listed = {step: f"activities.{module}" for step, module, *_ in read_overview(workflow)}
    assert listed == {step: origins[step] for step in steps}


@each_workflow
def test_overview_and_modules_name_the_activities_that_the_worker_registers(workflow: type) -> None:
    for step, module_name, *names in read_overview(workflow):
        module = importlib.import_module(f"activities.{module_name}")
        shown = [None if name == "-" else getattr(module, name) for name in names]
        if step.isupper():
            tool = TOOLS[getattr(module, step).name]
            assert shown == [tool.forward, tool.compensate, tool.lookup]
        else:
            declared = UNDOABLE_ACTIVITIES[step].declared
            assert shown == [declared.do, declared.undo, declared.lookup]
            assert {declared.do, declared.undo} <= set(ACTIVITIES)


@each_workflow
def test_each_step_in_a_workflow_names_its_compensation(workflow: type) -> None:
    comments = re.findall(r"# (undo: .*|has no undo)", inspect.getsource(inspect.getmodule(workflow)))
    words = re.findall(r"\w+", " ".join(comments))
    compensations = [compensation for *_, compensation, _ in read_overview(workflow)]
    assert {word for word in words if "_" in word} == set(compensations) - {"-"}
    assert comments.count("has no undo") == compensations.count("-")
