"""Policies, plans and declarations mean the same however they were saved, or are rejected with the cause."""

from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from rescind._core.encryption._config import EncryptionConfig
from rescind.mcp.declarations import DeclarationError
from rescind.parsing import Unreadable
from rescind.parsing._document import parse_document
from rescind.plans import Checked
from tests.rescind.parsing.samples import PLAN, SAMPLES

HARMLESS: dict[str, Callable[[str], bytes]] = {
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "two byte order marks": lambda text: f"\ufeff{text}".encode("utf-8-sig"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "mixed line ends": lambda text: text.replace("\n", "\r\n", 3).encode(),
    "PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-be"),
    "UTF-32": lambda text: text.encode("utf-32"),
    "no last line end": lambda text: text.rstrip().encode(),
    "blank lines around": lambda text: f"\n\n{text}\n \n".encode(),
}
HARMFUL: dict[str, Callable[[str], bytes]] = {
    "not valid UTF-8": lambda text: text.encode("cp1252"),
    "not valid UTF-16": lambda text: text.encode("utf-16")[:-1],
    "no-break space": lambda text: text.replace(" = ", "\xa0= ").replace("  ", "\xa0 ").encode(),
    "control character": lambda text: f"{text}\x1a".encode(),
}


@pytest.mark.parametrize("kind", SAMPLES)
def test_harmless_differences_change_nothing(kind: str, tmp_path: Path) -> None:
    sample = SAMPLES[kind]
    clean = sample.read(tmp_path, sample.text.encode())
    assert not (isinstance(clean, Checked) and clean.problems)
    for name, save in HARMLESS.items():
        assert sample.read(tmp_path, save(sample.text)) == clean, name


@pytest.mark.parametrize("kind", SAMPLES)
@pytest.mark.parametrize("cause", HARMFUL)
def test_rejection_names_the_cause(kind: str, cause: str, tmp_path: Path) -> None:
    sample = SAMPLES[kind]
    with pytest.raises(sample.error, match=cause):
        sample.read(tmp_path, HARMFUL[cause](sample.text))


def test_policy_with_typographic_quotes(tmp_path: Path) -> None:
    sample = SAMPLES["policy"]
    with pytest.raises(sample.error, match=r"line 6.*quotation mark"):
        sample.read(tmp_path, sample.text.replace('"payments.*"', "\u201cpayments.*\u201d").encode())


def test_fence_with_crlf() -> None:
    fenced = f"```yaml\n{PLAN}```\n".replace("\n", "\r\n")
    assert parse_document(fenced).plain == parse_document(PLAN).plain


def test_setting_from_a_file_with_crlf(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESCIND_ENCRYPT", "1\r")
    assert EncryptionConfig.load(f"digest:{'A' * 43}=\r").is_enabled


@pytest.mark.parametrize(
    "value",
    [
        ">\n  CREATE TABLE a (b text); -- it's new\n  CREATE INDEX ON a (b);",
        ">-\n  --a table\n  CREATE TABLE a (b text)",
        "\n  CREATE TABLE a (b text); -- new\n  CREATE INDEX ON a (b);",
        ">\n  WITH x AS (SELECT 1) UPDATE a SET b = 1 -- only one\n  WHERE c = 2",
        ">\n  MERGE INTO a USING b ON true -- all\n  WHEN MATCHED THEN DELETE",
        ">\n  UPDATE a SET b = 'x\n  y' -- it's one\n  WHERE c = 2",
        "UPDATE a SET b = 1 -- only one\n  WHERE c = 2",
        '"DELETE FROM a -- only one\n  WHERE c = 2"',
        '"DELETE FROM a -- only \\\n  one\n  WHERE c = 2"',
        "'DELETE FROM a -- only one\n  WHERE c = ''2'''",
    ],
)
def test_sql_comment_that_would_swallow_a_line_is_rejected(value: str) -> None:
    with pytest.raises(Unreadable, match="SQL comment"):
        parse_document(f"up: {value}\ndown: x\n")


@pytest.mark.parametrize(
    "value",
    [
        "|\n  CREATE TABLE a (b text); -- new\n  CREATE INDEX ON a (b);",
        ">\n  CREATE TABLE a (b text); -- new\n\n  CREATE INDEX ON a (b); -- last",
        ">\n  CREATE TABLE a ( -- new\n    b text -- indented\n  )",
        ">\n  UPDATE a SET b = '--'\n  WHERE c = 2",
        '"DELETE FROM a -- only one\\n\\\n  WHERE c = 2"',
        '>\n  SELECT "a--b" /* -- */\n  FROM a',
    ],
)
def test_double_hyphen_that_swallows_nothing_is_accepted(value: str) -> None:
    assert parse_document(f"up: {value}\ndown: x\n").plain


@pytest.mark.parametrize("width", [20, 47, 80])
def test_sql_that_pyyaml_has_wrapped_is_read_unchanged(width: int) -> None:
    comment = "-- Keep the orders of customers who have left, because the accountants need them for years"
    migration = {"up": f"{comment}\nALTER TABLE a\n\tADD b text; {comment}\nSELECT 1;\n", "down": "x"}
    assert parse_document(yaml.safe_dump(migration, width=width)).plain == migration


@pytest.mark.parametrize("allow_unicode", [False, True])
def test_sql_that_pyyaml_has_wrapped_without_a_backslash_is_read_unchanged(allow_unicode: bool) -> None:
    comment = "-- Keep the orders of customers who have left, because the accountants need them for years"
    for up in (f"{comment}\nALTER TABLE a ADD b text;\n", f"SELECT 1; {comment}"):
        plan = {"steps": [{"name": "café", "up": up}]}
        assert parse_document(yaml.safe_dump(plan, allow_unicode=allow_unicode)).plain == plan


def test_folded_text_is_rejected_only_in_a_sql_field() -> None:
    text = "description: &text >\n  Create a preview -- a branch\n  and a bucket.\n"
    assert parse_document(text).plain == {"description": "Create a preview -- a branch and a bucket.\n"}
    with pytest.raises(Unreadable, match=r"line 2: .* SQL comment"):
        parse_document(f"{text}down: *text\n")


@pytest.mark.parametrize("kind", SAMPLES)
def test_large_file_is_rejected_unread(kind: str, tmp_path: Path) -> None:
    with (path := tmp_path / "input").open("wb") as file:
        file.truncate(2**31)
    with pytest.raises(SAMPLES[kind].error, match="limit of 4000000 bytes"):
        SAMPLES[kind].load(path)


@pytest.mark.parametrize(
    ("kind", "text", "cause"),
    [
        ("policy", "a = " + "[" * 100_000, "nested"),
        ("policy", "a = " + "{a=" * 100_000, "nested"),
        ("policy", "".join(f'[[rules]]\ntools = "a.b{n}"\n' for n in range(5000)), "1000"),
        ("plan", "a: " + "[" * 100_000 + "]" * 100_000, "nested"),
        ("plan", '[{"a": 1, "a": 2}, ' + "[" * 100_000, "duplicate"),
        ("plan", '[{"a": 1, "a": 2}, "' + '\\"' * 100_000, "duplicate"),
        ("declaration", "a: " + "[" * 100_000 + "]" * 100_000, "nested"),
        ("declaration", "a: b: " + "[ $" * 100_000, "invalid YAML"),
    ],
    ids=lambda value: value[:12],
)
def test_exhausting_file_is_rejected(kind: str, text: str, cause: str, tmp_path: Path) -> None:
    with pytest.raises(SAMPLES[kind].error, match=cause):
        SAMPLES[kind].read(tmp_path, text.encode())


@pytest.mark.parametrize(
    "expression",
    [
        "key||" * 2000 + "key",
        "key||" * 500 + "key",
        "(" * 2000 + "key" + ")" * 2000,
        f"`{'[' * 500}{']' * 500}`",
    ],
    ids=["long", "chain", "parentheses", "literal"],
)
def test_large_expression_is_rejected_with_its_line(expression: str, tmp_path: Path) -> None:
    sample = SAMPLES["declaration"]
    text = sample.text.replace("$after.name == request.name", f"${expression}")
    with pytest.raises(DeclarationError, match=r"input:20: .* more than \d+"):
        sample.read(tmp_path, text.encode())
