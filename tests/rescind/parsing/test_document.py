"""Files as people, Windows and programs write them: read as they are meant, or refused with the line and the remedy."""

import codecs
import re
from pathlib import Path

import pytest
from pydantic import JsonValue

from rescind.parsing import Unreadable, read_document
from rescind.parsing._document import parse_document


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("no", "no"),
        ("on", "on"),
        ("Yes", "Yes"),
        ("010", "010"),
        ("01234", "01234"),
        ("1:30", "1:30"),
        ("2026-11-30", "2026-11-30"),
        ("2026-11-30T10:00:00Z", "2026-11-30T10:00:00Z"),
        ("1.10", "1.10"),
        ("1_000", "1_000"),
        ("+491701234567", "+491701234567"),
        ("0x1F", "0x1F"),
        (".inf", ".inf"),
        ("C#", "C#"),
        ("!!str 17", "17"),
        ("17", 17),
        ("-3", -3),
        ("1.5", 1.5),
        ("1.0", 1.0),
        ("1e3", 1000.0),
        ("true", True),
        ("False", False),
        ("~", None),
        ("", None),
        ("[]", []),
        ('"no"', "no"),
    ],
)
def test_unquoted_value_is_number_only_if_digits_are_preserved(text: str, value: JsonValue) -> None:
    """It stays what was written; only what keeps all its digits is a number."""
    read = parse_document(f"key: {text}\n").plain
    assert read == {"key": value}
    assert isinstance(read, dict)
    assert type(read["key"]) is type(value)


def test_keys_without_quotes() -> None:
    """They are texts as written, whatever they look like."""
    assert parse_document("NO: 1\nON: 2\n2026-01-01: 3\n010: 4\ntrue: 5\n1: 6\n").plain == {
        "NO": 1,
        "ON": 2,
        "2026-01-01": 3,
        "010": 4,
        "true": 5,
        "1": 6,
    }


def test_yaml_aliases_and_merges_resolve_with_own_keys_winning() -> None:
    """An anchor, an alias and a merged map stand for what they name; a map's own keys count more."""
    text = "base: &base {size: 1, name: a}\ncopy: *base\nmore:\n  <<: *base\n  size: 2\n"
    whole = {"size": 1, "name": "a"}
    assert parse_document(text).plain == {"base": whole, "copy": whole, "more": {"size": 2, "name": "a"}}


ADA = '{"name": "Ädä 😀", "size": 1}'


@pytest.mark.parametrize("name", ["it.json", "it.JSON", "it.yaml", "it.txt"])
@pytest.mark.parametrize(
    "data",
    [
        ADA.encode(),
        codecs.BOM_UTF8 + ADA.encode(),
        ADA.encode("utf-16"),
        codecs.BOM_UTF16_BE + ADA.encode("utf-16-be"),
        ADA.encode("utf-16-le"),
        ADA.replace(" ", "\t").encode(),
        ADA.replace(" ", "\r\n\t").encode(),
        f"```json\n{ADA}\n```\n".encode(),
    ],
    ids=["utf8", "bom", "utf16", "utf16be", "utf16-unmarked", "tabs", "windows", "fence"],
)
def test_json_from_anywhere(name: str, data: bytes, tmp_path: Path) -> None:
    """Encoding, tabs, a Markdown fence and the file's name make no difference."""
    data = data.replace("Ädä\t😀".encode(), "Ädä 😀".encode()).replace(
        "Ädä\r\n\t😀".encode(), "Ädä 😀".encode()
    )
    (tmp_path / name).write_bytes(data)
    assert read_document(tmp_path / name).plain == {"name": "Ädä 😀", "size": 1}


@pytest.mark.parametrize("codec", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_yaml_from_anywhere(codec: str, tmp_path: Path) -> None:
    """YAML is read in the same encodings."""
    (tmp_path / "it.yaml").write_bytes("name: Ädä\r\nsize: 1\r\n".encode(codec))
    assert read_document(tmp_path / "it.yaml").plain == {"name": "Ädä", "size": 1}


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("a.yaml", "a: 1\nb: 2\na: 3\n", "duplicate key 'a' on lines 1 and 3"),
        ("a.yaml", "- id: one\n  id: two\n", "duplicate key 'id' on lines 1 and 2"),
        ("a.yaml", "a: {b: 1, b: 2}", "duplicate key 'b' on line 1"),
        ("a.json", '{"x": {"a": 1,\n"b": 2,\n"a": 3}}', "duplicate key 'a' on lines 1 and 3"),
        ("a.json", '{"a": 1, "\\u0061": 2}', "duplicate key 'a'"),
        ("a.yaml", '{"a": 1,\n"a": 2}', "duplicate key 'a' on lines 1 and 2"),
        ("a.json", '{"a": 0100}', "0100 has a leading zero"),
        ("a.json", '{"a": 1, // one\n"b": 2}', "line 1 has a comment"),
        ("a.txt", '{"a": 1 // one\n}', "line 1 has a comment"),
        ("a.json", "{'a': 1}", "must use double quotes"),
        ("a.json", '{"a": 1,}', "trailing comma"),
        ("a.json", '{"a": NaN}', "NaN is not a valid"),
        ("a.json", '{"a": 1e999}', "too large for a number"),
        ("a.json", f'{{"a": {"9" * 5_000}}}', "9... is too large for a number"),
        ("a.json", '{"a": "Book \\ud83d"}', r"a contains the lone surrogate \ud83d"),
        ("a.json", 'Here it is:\n```json\n{"a": 1}\n```', "text around a Markdown fence"),
        ("a.json", "", "is empty"),
        ("a.yaml", "# nothing\n", "is empty"),
        ("a.yaml", "subject: Order #17 is confirmed\n", "line 1: '#17 is confirmed' would start a comment"),
        ("a.yaml", "channel: #general\n", "line 1: '#general' would start a comment"),
        ("a.yaml", "a: b: c\n", "line 1, column 5: a second ': ' on one line"),
        ("a.yaml", "a:\n\tb: 1\n", "Indent with spaces"),
        ("a.yaml", "a:\u00a0b: 1\n", "line 1: a no-break space follows ':'"),
        ("a.yaml", "a: !!binary aGVsbG8=\n", "line 1: unsupported tag !!binary"),
        ("a.yaml", "a: !!set {b}\n", "line 1: unsupported tag !!set"),
        ("a.yaml", "a: 1\n---\nb: 2\n", "line 2: a second document begins"),
        ("a.yaml", "? [a]\n: 1\n", "line 1: a key must be a string"),
        ("a.yaml", "a: *b\n", "line 1: alias *b is undefined"),
        ("a.yaml", "a: &a [*a]\n", "line 1: alias *a is undefined or recursive"),
        (
            "a.yaml",
            "name: &Sons Ltd\n",
            "line 1: '&Sons' defines an unused anchor",
        ),
    ],
)
def test_lossy_input_is_rejected_with_location_and_remedy(
    name: str, text: str, said: str, tmp_path: Path
) -> None:
    """It is refused, with where it is and what to write."""
    (tmp_path / name).write_text(text)
    with pytest.raises(Unreadable, match=re.escape(said)):
        read_document(tmp_path / name)


@pytest.mark.parametrize(
    "text", ["a: b # a comment\n", "a: b  #another\n", "a: 1 #third\n", '#first\na: "b" #c\n']
)
def test_unambiguous_comment_does_not_truncate_value(text: str) -> None:
    """A comment after two spaces, with a space in it, or after what is no open text, cuts nothing."""
    assert parse_document(text).plain in ({"a": "b"}, {"a": 1})


def test_non_utf8_file_is_rejected_with_line_number(tmp_path: Path) -> None:
    """Bytes that are no UTF-8 are refused with their line and the remedy."""
    (tmp_path / "it.yaml").write_bytes("a: 1\nname: café\n".encode("latin-1"))
    with pytest.raises(Unreadable, match=r"line 2 is not valid UTF-8"):
        read_document(tmp_path / "it.yaml")


LAUGHS = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n" + "".join(
    f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 10)
)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (LAUGHS, "aliases expand beyond the size limit"),
        (LAUGHS.replace("[", "{k: [").replace("]", "]}"), "aliases expand beyond the size limit"),
        ("[" * 100_000, "nested too deep"),
        ("- " * 900 + "x", "nested more than 100 levels deep"),
        ("- " * 100_000, "nesting"),
        (" " * 4_000_001, "limit of 4000000 bytes"),
    ],
    ids=["lists", "maps", "json", "yaml", "yaml-deeper", "long"],
)
def test_resource_exhausting_input_is_rejected(text: str, said: str, tmp_path: Path) -> None:
    (tmp_path / "it.yaml").write_text(text)
    with pytest.raises(Unreadable, match=said):
        read_document(tmp_path / "it.yaml")


def test_line_and_source_text_are_tracked_for_json_and_yaml() -> None:
    """The line and the writing of each value are known, in JSON and in YAML."""
    yaml = parse_document("a: 1\nb:\n  - 'x'\n  - {c: 0100}\n").places
    json = parse_document('{"a": 1,\n"b": [\n"x",\n{"c": 1.50}]}').places
    assert yaml.lines["b", 1, "c"] == json.lines["b", 1, "c"] == 4
    assert (yaml.written["b", 0], yaml.written["b", 1, "c"]) == ("'x'", "0100")
    assert (json.written["b", 0], json.written["b", 1, "c"]) == ('"x"', "1.50")
