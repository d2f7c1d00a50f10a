"""Text of others where it is written: it looks as it is, and is nothing else."""

import html
import re
from datetime import UTC, datetime

from hypothesis import example, given
from hypothesis import strategies as st
from markdown_it import MarkdownIt

from rescind._core.protocol._formatting import escape_control_characters, escape_markdown, table_row
from rescind._core.protocol._payloads import build_undo_spec
from rescind._core.protocol._report import PendingApproval, Record, StepCounts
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
