"""A field of a request object names the same resource as a parameter with that value, however it is encoded."""

from dataclasses import dataclass
from typing import Any, NamedTuple, TypedDict

import pytest
from pydantic import BaseModel, Field, RootModel
from temporalio import activity
from temporalio.api.common.v1 import WorkflowExecution

from rescind import Sensitive, ToolRefused, undoable
from rescind._core.contract._resources import read_resource_values
from rescind._core.protocol._locks import render_resources
from rescind.plans._graph import expand_resource_paths
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)
from tests.support.cases import table


@dataclass
class Plain:
    """A dataclass."""

    tenant: str = "house"
    plan: str = "pro"


class Aliased(BaseModel):
    """A model with other names in JSON."""

    tenant: str = Field(validation_alias="tenantId", serialization_alias="tenant-id")
    plan: str


class Typed(TypedDict):
    """A typed dictionary."""

    tenant: str
    plan: str


class Nested(BaseModel):
    """A model within a model."""

    inner: Aliased | None
    email: Sensitive[str] = ""


@dataclass
class TenantId:
    """A value object."""

    value: str


type Either = Plain | Aliased


def declare(kind: Any, template: str) -> Any:
    async def write(request) -> None: ...

    write.__annotations__ = {"request": kind, "return": None}
    defined = activity.defn(name=f"write_{abs(hash((str(kind), template)))}")(write)
    options = {"idempotent": True, "undo_idempotent": True, "creates": True, "lock": True}
    return undoable(defined, undo=defined, acts_on=(template,), **options)


@table(
    "kind, path, value, expected",
    {
        "dataclass": (Plain, "tenant", {"tenant": "acme"}, "acme"),
        "default": (Plain, "tenant", {}, "house"),
        "field name": (Aliased, "tenant", {"tenant": "acme"}, "acme"),
        "serialization alias": (Aliased, "tenant", {"tenant-id": "acme"}, "acme"),
        "validation alias": (Aliased, "tenant", {"tenantId": "acme"}, "acme"),
        "typed dictionary": (Typed, "tenant", {"tenant": "acme"}, "acme"),
        "union": (Either, "tenant", {"tenant": "acme"}, "acme"),
        "nested": (Nested, "inner.tenant", {"inner": {"tenantId": "acme"}}, "acme"),
        "absent object": (Nested, "inner.tenant", {"inner": None}, None),
    },
)
def test_field_names_the_resource_like_a_parameter_also_in_a_plan(kind, path, value, expected) -> None:
    tool, flat = declare(kind, f"plans/{{request.{path}}}"), declare(str | None, "plans/{request}")
    assert render_resources(tool, {"request": value}) == render_resources(flat, {"request": expected})
    assert [*expand_resource_paths(tool, {"request": value})] == [("plans", expected)] * bool(expected)


def test_sensitive_field_is_hashed_like_a_sensitive_parameter() -> None:
    (name,) = render_resources(
        declare(Nested, "users/{request.email}"), {"request": {"email": "ada@example.com"}}
    )
    assert (name,) == render_resources(
        declare(Sensitive[str], "users/{request}"), {"request": "ada@example.com"}
    )
    assert "ada" not in name


def test_calls_whose_json_hides_the_field_share_one_name_and_show_no_value() -> None:
    """A converter may rename the fields, and a compensation may take another type under the same parameter name."""
    tool = declare(Aliased, "plans/{request.tenant}")
    requests = [{"request": {"TENANT": "acme"}}, {"request": "opaque"}]
    (first,), (second,) = (render_resources(tool, request) for request in requests)
    assert first == second
    assert [read_resource_values(tool, request) for request in requests] == [{}, {}]


@pytest.mark.parametrize("kind", [Plain, Aliased, Typed, Either, Plain | None, RootModel[Plain]])
@pytest.mark.parametrize("template", ["plans/{request}", "plans/{tenant}", "plans/{request.customer}"])
def test_whole_object_or_unknown_path_is_refused_with_the_valid_paths(kind, template) -> None:
    with pytest.raises(ToolRefused, match=r"\{request\.tenant\}, \{request\.plan\}"):
        declare(kind, template)


@pytest.mark.parametrize(
    "kind", [dict, dict[str, str], NamedTuple("Pair", [("a", str), ("b", str)]), WorkflowExecution]
)
def test_object_whose_fields_have_no_paths_is_refused_too(kind) -> None:
    with pytest.raises(ToolRefused, match="whole object"):
        declare(kind, "plans/{request}")


def test_object_with_one_field_keeps_its_name() -> None:
    (name,) = render_resources(declare(TenantId, "plans/{request}"), {"request": {"value": "acme"}})
    assert (name,) == render_resources(declare(Any, "plans/{request}"), {"request": {"value": "acme"}})
