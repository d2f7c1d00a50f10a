"""A call with a field that its activity ignores is undone as it was sent, and a later rename is still noticed."""

from dataclasses import make_dataclass
from typing import Any
from unittest.mock import Mock

import pytest
from pydantic import Field, create_model
from temporalio import activity
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.testing import ActivityEnvironment

from rescind import undoable
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.worker.runtime import _tool_values
from rescind._core.worker.runtime._origin import build_origin

TYPO = {"amount": 1, "curency": "usd"}
ALIASED = (str, Field("eur", validation_alias="ccy"))


def declare(name: str, hint: Any, **options: Any) -> AnyTool:
    @activity.defn(name=name)
    async def pay(payment: hint) -> None: ...

    return undoable(
        pay,
        undo=lambda _: None,
        undo_args=lambda args, _: [args.payment],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
        **options,
    )


def model(**fields: Any) -> Any:
    return create_model("Payment", amount=int, **fields)


def run(function: Any, *arguments: Any, **options: Any) -> Any:
    worker = ActivityEnvironment()
    worker.payload_converter = pydantic_data_converter.payload_converter
    return worker.run(function, *arguments, **options)


def store(tool: AnyTool, payment: Any) -> _tool_values.StoredStep:
    params = ForwardInput.model_construct(request={"payment": payment}, parameters=())
    call = run(_tool_values.build_tool_call, tool, "key", params.request)
    request = run(_tool_values.add_defaults, tool, params, call)
    origin = run(build_origin, tool, false_renames=run(_tool_values.find_false_renames, tool, request))
    return _tool_values.StoredStep(
        key="key", version=1, request=request, origin=parse_origin(origin.model_dump(mode="json"))
    )


def read(tool: AnyTool, stored: _tool_values.StoredStep) -> Any:
    call = run(_tool_values.read_call, tool, stored)
    return run(get_step_kind(tool).decode_request, call.request)["payment"]


@pytest.mark.parametrize("currency", [(str, "eur"), (str | None, None), (str, None), ALIASED])
def test_undo_gets_only_the_fields_that_the_call_set(currency: Any) -> None:
    hint = dict[str, list[model(currency=currency)]]
    tool = declare("pay_as_sent", hint)
    stored = store(tool, {"ada": [TYPO]})
    upgraded = declare("pay_upgraded", hint, version=2, upgrade=lambda _, values: values)
    for release in (tool, upgraded):
        assert read(release, stored)["ada"][0].model_fields_set == {"amount"}


@pytest.mark.parametrize(
    "hint",
    [model(currency=(str, "eur")), make_dataclass("Payment", [("amount", int), ("currency", str, "eur")])],
)
@pytest.mark.parametrize(("payment", "is_decoded"), [({"amount": 1}, False), (TYPO, True)])
def test_request_is_decoded_again_only_if_it_has_an_unknown_key(
    monkeypatch, hint, payment, is_decoded
) -> None:
    tool = declare(f"pay_{id(hint)}_{is_decoded}", list[hint])
    parse = Mock(wraps=_tool_values.parse_stored_model)
    monkeypatch.setattr(_tool_values, "parse_stored_model", parse)
    renames = run(_tool_values.find_false_renames, tool, {"payment": [{"amount": 2}, payment]})
    assert (parse.called, len(renames)) == (is_decoded, int(is_decoded))


def test_origin_has_no_record_for_a_call_without_an_ignored_field() -> None:
    stored = store(declare("pay_plain", model(currency=(str, "eur"))), {"amount": 1})
    assert "false_renames" not in stored.origin.model_dump(mode="json")


@pytest.mark.parametrize(
    ("old", "sent", "new"),
    [
        (model(currency=(str, "eur"), note=(str, "")), TYPO | {"note": "x"}, model(currency=(str, "eur"))),
        (model(currency=ALIASED, note=(str, "")), {"amount": 1, "ccy": "usd"}, model(currency=(str, "eur"))),
        (
            make_dataclass("Payment", [("amount", int), ("zone", str), ("currency", str, "eur")]),
            TYPO | {"zone": "us"},
            make_dataclass("Payment", [("amount", int), ("region", str, "eu"), ("currency", str, "eur")]),
        ),
    ],
)
def test_later_rename_is_noticed_beside_an_ignored_field(old: Any, sent: Any, new: Any) -> None:
    tool = declare("pay_before", old)
    stored = store(tool, sent)
    assert read(tool, stored).amount == 1
    with pytest.raises(_tool_values.UnreadableStepError):
        read(declare("pay_after", new), stored)
