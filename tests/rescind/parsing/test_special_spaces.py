"""Spaces that look like YAML's separator but are text."""

import pytest

from rescind.parsing import Unreadable
from rescind.parsing._document import parse_document


@pytest.mark.parametrize("space", "\u00a0\u202f\u3000")
@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("goal:_ship it\nsteps: []\n", 1),
        ("a: 1\ngoal:_x\nb: 2\n", 2),
        ("a: 1\ngoal:_x", 2),
        ("steps:\n  - id:_a\n    tool: b\n", 2),
        ("steps:\n  -_id: a\n    tool: b\n", 2),
    ],
)
def test_error_names_character_and_line(text: str, line: int, space: str) -> None:
    with pytest.raises(Unreadable, match=rf"line {line}: .*U\+{ord(space):04X}"):
        parse_document(text.replace("_", space), is_json=False)


def test_space_inside_a_value_is_kept_and_not_blamed() -> None:
    text = "a: |\n  Total:\u00a042\n"
    assert parse_document(text, is_json=False).plain == {"a": "Total:\u00a042\n"}
    with pytest.raises(Unreadable, match="line 3"):
        parse_document(f"{text}@b: c\n", is_json=False)
