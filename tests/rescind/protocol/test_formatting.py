"""Text of others where it is written: it looks as it is, and is nothing else."""

import html
import re
from datetime import UTC, datetime

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from markdown_it import MarkdownIt
from pydantic import BaseModel, JsonValue

from rescind import Request, Sensitive
from rescind._core.contract._default_fields import find_default_fields
from rescind._core.contract._sensitive import MASK
from rescind._core.protocol._formatting import (
    escape_control_characters,
    escape_markdown,
    format_approver_count,
    format_hashed_summary,
    format_result,
    format_search_values,
    format_step_summary,
    format_timeline_label,
    format_untracked_calls,
    table_row,
)
from rescind._core.protocol._payloads import build_undo_spec
from rescind._core.protocol._report import PendingApproval, Record, StepCounts
from rescind._core.protocol._states import RecordState
from rescind._core.saga._ui_details import render_step_table
from tests.rescind.toy_world import MAKE_THING

MARKDOWN = MarkdownIt("commonmark", {"html": True}).enable(["table", "strikethrough"])
TEXTS = st.text(alphabet=st.sampled_from("ab 1\\|*_`<>[]()#+-=~&;!.:/\x1b\u202e\n\"'"), max_size=30)


def shown(markdown: str) -> str:
    """What a person sees of it, and the tags that are in it."""
    return re.sub(r"\s+", " ", html.unescape(MARKDOWN.render(markdown))).strip()


@given(TEXTS)
@example("Restart web \\| and drop the database")
@example("<b>x</b> &lt; [a](http://b) ![c](d)")
def test_text_in_markdown(text: str) -> None:
    """It is shown as it was, but for the number of its spaces; what can't be seen is an escape."""
    line = escape_control_characters(" ".join(text.split()))
    assert shown(escape_markdown(text)) == (f"<p>{line}</p>" if line else "")
    table = "\n".join(["| a | b |", "|---|---|", table_row([text, "end"])])
    cells = re.findall(r"<td>(.*?)</td>", MARKDOWN.render(table), re.DOTALL)
    assert [html.unescape(cell).strip() for cell in cells] == [line, "end"]


def question(**request: str) -> str:
    """What people are asked about a step with this request."""
    waits = PendingApproval(digest="d", risk="high", people=1, given=[], until=datetime.now(UTC))
    record = Record(
        step="say#1",
        seq=(1,),
        tool="toy.say",
        summary="toy.say",
        request=dict(request),
        reversal=build_undo_spec(MAKE_THING),
        waits=waits,
    )
    return "\n".join(render_step_table("running", [record], StepCounts()))


def test_all_that_is_approved_is_seen() -> None:
    """However long a text is, and whatever stands in it, the question has all of it."""
    long, hidden = (
        f"{'all is well ' * 40}and drop the database",
        "Restart web \\| and  drop\nthe <b>database</b>",
    )
    page = html.unescape(MARKDOWN.render(question(long=long, hidden=hidden)))
    blocks = re.findall(r"<pre><code>(.*?)\n</code></pre>", page, re.DOTALL)
    assert blocks == [long, hidden]


SECRET = "DE89370400440532013000" * 3


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ({"signup": {"tenant": "acme", "plan": {"seats": 3}, "note": None}}, "tenant=acme plan.seats=3"),
        ({"price": 19.99, "fee": "0.30", "is_final": False}, "price=19.99 fee=0.30 is_final=False"),
        ({"to": ["a", "b"], "cc": [], "items": [{"cents": 5}]}, "to=[a, b] items[0].cents=5"),
        (
            {"up": "CREATE TABLE\n  orders (id integer PRIMARY KEY)"},
            "up=CREATE TABLE orders (id integer PRIMARY…",
        ),
        ({"payee": {"iban": SECRET}, "text": f"to {SECRET}"}, "payee.iban=••• text=to •••"),
        ({"iban": {"number": SECRET}}, "iban=•••"),
        ({"by_account": {SECRET: 5}, "iban": SECRET}, "by_account.•••=5 iban=•••"),
        ({"file": {"rescind.payload": "c2VjcmV0"}}, "file=(binary)"),
        ({"file": {"rescind.payload": "c2VjcmV0"}, "cents": 5}, "file=(binary) cents=5"),
        ({"iban": None, "to": "a\nb", "text": f"a{' ' * 50}b"}, "to=a b text=a b"),
        ({"text": "a\n" * 50}, f"text={'a ' * 19}a…"),
    ],
)
def test_summary_flattens_truncates_and_masks(request_: JsonValue, expected: str) -> None:
    assert format_step_summary("t", request_, ["iban"]) == f"t {expected}"


def test_summary_of_a_large_request_is_short_and_keeps_its_amount() -> None:
    lines: JsonValue = [{"text": "x" * 1000} for _ in range(5000)]
    summary = format_step_summary("t", {"lines": lines, "total": {"amount": "12.50"}, "order": "A-1"})
    assert summary.endswith("total.amount=12.50 order=A-1 …")
    assert len(summary) < 500


def test_summary_of_a_large_dictionary_is_bounded() -> None:
    summary = format_step_summary("t", {"by_sku": {f"sku-{n:050}": "x" * 40 for n in range(14_000)}})
    assert (summary.count("="), summary[-1]) == (20, "…")


LINES: JsonValue = [{"sku": f"s{n}", "quantity": 1, "price": 9.5} for n in range(300)]


@pytest.mark.parametrize(
    "request_",
    [
        {"order": {"id": "A1", "lines": LINES, "total": 38.5}},
        {"shop": "a", "order": {"lines": LINES, "total": 38.5}},
        {**dict.fromkeys("abcdefgh", "x"), "price": {"total": "38.5"}},
        {**dict.fromkeys("abcdefghijklmnopqrstuvwxyz", "x"), "total": 38.5},
    ],
)
def test_summary_keeps_the_least_nested_amount(request_: JsonValue) -> None:
    assert "total=38.5" in format_step_summary("t", request_)


def test_summary_in_approval_digests_is_that_of_earlier_releases() -> None:
    assert format_hashed_summary("t", {"a": 1, "b": 1.5, "c": {"d": 1}, "e": "x" * 41}) == "t a=1"


def test_timeline_label_is_short_and_begins_with_its_action() -> None:
    label = format_timeline_label("undo: " + "x" * 200, key="k" * 80)
    assert (label[:7], label[-3:], len(label)) == ("undo: x", "k…)", 64)


@pytest.mark.parametrize(
    ("state", "kept"), [("stuck", None), ("in_doubt", None), ("undoing", None), ("applied", "earlier")]
)
def test_undone_step_keeps_only_the_error_of_its_call(state: str, kept: str | None) -> None:
    record = Record(step="a#1", seq=(1,), tool="a", summary="a", state=RecordState(state), error="earlier")
    record.change_state(RecordState.UNDOING)
    record.change_state(RecordState.UNDONE)
    assert record.error == kept


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        ({"changed": True, "value": "pay-7"}, "pay-7"),
        ({"changed": True, "value": None}, None),
        ({"changed": True, "value": 7, "state_before": "a", "state": "b"}, "7"),
        ({"value": {"id": "x" * 100, "items": [{"sku": 1}]}}, f"id={'x' * 100} items[0].sku=1"),
        ({"value": 7, "state": "open", "rescind.version": 2}, "value=7 state=open"),
        ({"value": {"pin": "hunter2", "url": "/hunter2"}}, "pin=••• url=/•••"),
        ({"value": {"rescind.payload": "aHVudGVyMg=="}}, "(binary)"),
    ],
)
def test_result_is_shown_without_its_wrapper(result: JsonValue, expected: str | None) -> None:
    assert format_result(result, ["pin"], ["hunter2"]) == expected


def test_sensitive_return_value_is_masked_as_a_whole() -> None:
    assert format_result({"value": {"id": 7}}, ["value"], []) == "•••"


def test_summary_omits_default_values_unless_they_are_sensitive() -> None:
    class Address(BaseModel):
        city: str
        country: str = "DE"

    class Ship(Request):
        to: Address | None = None
        speed: str = "slow"
        weight: int = 1
        is_gift: Sensitive[bool] = False

    request = Ship(to=Address(city="Bonn"), weight=2).model_dump()
    summary = format_step_summary(
        "activity.ship", request, ["is_gift"], omit=list(find_default_fields(Ship, request))
    )
    assert summary == "ship to.city=Bonn weight=2 is_gift=•••"


def test_step_whose_request_is_unknown_is_summarized_by_its_tool() -> None:
    assert format_step_summary("t", None) == format_hashed_summary("t", None) == "t"


def test_default_below_a_field_that_is_not_set_is_ignored() -> None:
    assert format_step_summary("t", {"to": None, "cents": 5}, omit=["to.country"]) == "t cents=5"


UNREAD = {"a": dict.fromkeys(map(str, range(201))), "b": {"cents": 5}}
SIZES = {
    "eight long values": (dict.fromkeys("abcdefgh", "x" * 41), 8, False),
    "nine long values": (dict.fromkeys("abcdefghi", "x" * 41), 8, True),
    "nine lists": ({name: [1] for name in "abcdefghi"}, 8, True),
    "nine short values": (dict.fromkeys("abcdefghi", "x"), 9, False),
    "nine amounts and nested text": ({**dict.fromkeys("abcdefghi", 1), "to": {"city": "Bonn"}}, 9, True),
    "an object that is too large to read": (UNREAD, 1, True),
    "too many objects to read": (
        {name: dict.fromkeys(map(str, range(200))) for name in "abcdefghijk"},
        0,
        True,
    ),
}


@pytest.mark.parametrize(("request_", "shown_values", "is_cut"), SIZES.values(), ids=SIZES)
def test_summary_ends_in_an_ellipsis_if_it_leaves_something_out(request_, shown_values, is_cut) -> None:
    summary = format_step_summary("t", request_)
    assert (summary.count("="), summary.endswith(" …")) == (shown_values, is_cut)


def test_result_ends_in_an_ellipsis_if_it_leaves_out_more_than_empty_text() -> None:
    assert format_result({"id": 7, "memo": ""}, [], []) == "id=7"
    assert format_result(UNREAD, [], []) == "b.cents=5 …"
    assert format_result({f"n{number}": 1 for number in range(21)}, [], []).endswith(" n19=1 …")


@pytest.mark.parametrize(
    ("calls", "end"), [("ab", "a, b"), ("abcdefghij", "i, j"), ("abcdefghijk", "j and 1 more")]
)
def test_undeclared_calls_are_named_or_counted(calls: str, end: str) -> None:
    assert format_untracked_calls(list(calls)).endswith(end)


def test_number_of_approvers_is_shown() -> None:
    assert [format_approver_count(number) for number in (1, 2)] == ["1 approver", "2 different approvers"]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"stay": {"hotel": "Grand", "card": "4242424242"}}, "hotel=Grand"),
        ({"subject": "Your order", "to": "ada"}, "to=ada subject=Your order"),
        ({"retry": False, "ref": "7" * 64}, f"ref={'7' * 64}"),
        ({"source": {"id": "A"}, "target": {"id": "B"}}, "source.id=A target.id=B"),
        ({"text": "word " * 30, "to": "ada"}, "to=ada and the call's other arguments"),
        (dict.fromkeys("abc", "7" * 70), f"a={'7' * 70} b={'7' * 70} and the call's other arguments"),
        ({"text": "word " * 30}, ""),
        ({"card": "4242424242", "note": "by 4242424242"}, f"note=by {MASK}"),
        ({"card": "4242424242", "limits": {"4242424242": 5}}, f"limits.{MASK}=5"),
        (None, ""),
    ],
)
def test_search_values_are_whole_and_masked(arguments, text):
    assert format_search_values(arguments, ["card"]) == text
