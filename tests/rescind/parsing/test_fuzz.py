"""Random input to Rescind's own parsers ends in a result or in the parser's documented error."""

import os
import random
import re
from contextlib import suppress
from pathlib import Path

import pytest
from pydantic import JsonValue

from rescind.mcp.declarations._expressions import EvaluationError, fill_template
from rescind.mcp.declarations._functions import DeclarationFunctions
from rescind.mcp.declarations._grammar import DeclarationFile
from rescind.mcp.declarations._shapes import ANY
from rescind.mcp.declarations._validation import RuleChecker
from rescind.plans._expressions import UnresolvedReferenceError, resolve_expressions
from tests.rescind.parsing.samples import SAMPLES
from tests.rescind.plans.sample_tools import step, validate_steps

SCALE = 30 if os.environ.get("RESCIND_SOAK") else 1

FRAGMENTS = [
    *"[]{}:,\"'`$#&*!|>-.=\\\n\t\r\0\x85\xa0\u2028\ufeff",
    *(
        "<<: ",
        "*a",
        "&a ",
        "? ",
        "---\n",
        "!!int ",
        "\\ud800",
        "null",
        "1e999",
        "9" * 5000,
        "[]",
        "{}",
        '"""',
        " -- ",
    ),
]
VALUES: list[JsonValue] = [
    None,
    True,
    0,
    -1.5,
    1e308,
    "",
    "a",
    "\0",
    [],
    [1],
    ["a"],
    [[]],
    [{"a": 1}],
    {"a": {}},
]


def mutate(rng: random.Random, text: str) -> str:
    pieces = re.findall(r"\w+|\s+|.", text)
    for _ in range(rng.randint(1, 3)):
        start = rng.randrange(len(pieces))
        pieces[start : start + rng.choice([0, 1, 1, 4])] = [rng.choice(rng.choice([FRAGMENTS, pieces, [""]]))]
    return "".join(pieces)


@pytest.mark.parametrize(("kind", "rounds"), [("policy", 1000), ("plan", 500), ("declaration", 200)])
def test_mutated_file_loads_or_raises_documented_error(kind: str, rounds: int, tmp_path: Path) -> None:
    rng, sample, loaded = random.Random(kind), SAMPLES[kind], 0
    for _ in range(rounds * SCALE):
        with suppress(sample.error):
            loaded += bool(sample.read(tmp_path, mutate(rng, sample.text).encode()))
    assert 0 < loaded < rounds * SCALE


def make_plan_value(rng: random.Random, depth: int = 3) -> JsonValue:
    if not depth or rng.random() < 0.2:
        return rng.choice(VALUES)
    parts = ["number", "name", "", "0", "-1", "\N{SUPERSCRIPT TWO}", "9" * 5000, "$ref", "a"]
    reference = ".".join([rng.choice(["hut", "hut", "b", "no"]), *rng.choices(parts, k=rng.randrange(3))])
    first, second = make_plan_value(rng, depth - 1), make_plan_value(rng, depth - 1)
    forms: list[JsonValue] = [
        {"$ref": reference},
        {"$ref": reference, "otherwise": first},
        {"$join": [first, second]},
        {rng.choice(["$ref", "$join", "$literal", "$", "a"]): first},
        [first, second],
        f"{{{{{reference}}}}}",
    ]
    return rng.choice(forms)


def test_validated_references_raise_only_unresolved_reference_error() -> None:
    rng, accepted = random.Random(1), 0
    for _ in range(1500 * SCALE):
        arguments = {"place": "p", rng.choice(["place", "name", "$ref"]): make_plan_value(rng)}
        if not validate_steps(step("hut"), step("b", arguments=arguments)).problems:
            accepted += 1
            with suppress(UnresolvedReferenceError):
                resolve_expressions(arguments, {"hut": {"number": rng.choice(VALUES)}})
    assert accepted > 20


def test_list_index_with_thousands_of_digits_is_missing() -> None:
    assert resolve_expressions({"$ref": f"a.{'9' * 5000}", "otherwise": 1}, {"a": [0]}) == 1


def make_expression(rng: random.Random, depth: int = 3) -> str:
    if not depth or rng.random() < 0.25:
        return rng.choice(
            ["a", "b", "c", "a", "b", "@", "'a'", "`1`", "`1e999`", '`[["a"]]`', "`{}`", "*", "[]"]
        )
    first, second, third = (make_expression(rng, depth - 1) for _ in range(3))
    arguments = ", ".join(
        [first, rng.choice(["", "", "&"]) + second, third][: rng.choice([0, 1, 1, 2, 2, 3])]
    )
    call = f"{rng.choice(sorted(DeclarationFunctions.FUNCTION_TABLE))}({arguments})"
    suffix = rng.choice(["[0]", "[-9]", "[::0]", "[1:]", "[*]", "[]", ".a", ".*", f"[?{second}]"])
    operator = rng.choice([" || ", " && ", " | ", " == ", " < ", "."])
    wrapped = rng.choice(["!{}", "&{}", "({})", "[{}]", "{{a: {}}}"]).format(first)
    return rng.choice([call, call, first + suffix, first + operator + second, wrapped])


@pytest.mark.filterwarnings("ignore:deprecated string literal syntax")
def test_checked_expressions_raise_only_evaluation_error() -> None:
    """An expression that passes the check at load time fails only with `EvaluationError`, whatever the data."""
    rng, accepted = random.Random(2), 0
    file = DeclarationFile.model_validate({"name": "a", "tools": {"a": {}}})
    for _ in range(5000 * SCALE):
        text = f"${make_expression(rng)}"
        text = f"${mutate(rng, text)}" if rng.random() < 0.1 and len(text) > 20 else text
        checker = RuleChecker(file, "a", {})
        checker._check_expression(text, dict.fromkeys("abc", ANY), ("tools", "a", "applied"))
        if not checker.problems:
            accepted += 1
            with suppress(EvaluationError):
                fill_template(text, {name: rng.choice(VALUES) for name in "abc"}, checker.unchecked)
    assert accepted > 500
