"""Text that looks like a reference is reported, whatever its template syntax."""

import pytest
from pydantic import JsonValue

from rescind.plans import check
from rescind.tools.files import WRITE_FILE
from rescind.tools.git import CREATE_BRANCH


def list_warnings(text: JsonValue) -> list[tuple[str, str]]:
    steps = [
        {"id": "new-branch", "tool": "git.create_branch", "arguments": {"remote": "app", "branch": "x"}},
        {"id": "table", "tool": "files.write", "arguments": {"folder": "app", "path": "a", "text": text}},
    ]
    result = check({"steps": steps}, [CREATE_BRANCH, WRITE_FILE])
    assert result.problems == []
    return [(warning.fault, warning.place) for warning in result.warnings]


@pytest.mark.parametrize(
    "text",
    [
        *(
            "{{ new-branch.commit | upper }}",
            "${{ steps['new-branch'].outputs.sha }}",
            "{{ .NewBranch.Commit }}",
        ),
        *(
            "{new-branch.commit}",
            "{new_branch}",
            "{new-branch[commit]:>8}",
            "%(new-branch)s",
            "#{new_branch.sha}",
        ),
        *("$new-branch.sha", "$.new-branch.commit", "$NEW_BRANCH_COMMIT", "$(tasks.new-branch.results.sha)"),
        *("<%= new_branch.sha %>", "<<new-branch>>", "[[new-branch.sha]]", "@{outputs('new-branch')}"),
        *("<new-branch.commit>", "<commit from new-branch>", "[NEW_BRANCH_COMMIT]", "%new-branch.commit%"),
        *("new-branch.commit", "steps.new-branch.sha", "new_branch['commit']", "«new-branch.commit»"),
        *(
            '{"$ref": "new-branch.commit"}',
            "<result of step 1>",
            "${steps[0].commit}",
            "__NEW_BRANCH_COMMIT__",
        ),
    ],
)
def test_lookalike_is_a_warning(text: str) -> None:
    assert list_warnings(f"Created {text}.") == [("unfilled", "/steps/1/arguments/text")]
    assert list_warnings({"$join": ["At ", text]}) == [("unfilled", "/steps/1/arguments/text/$join/1")]
    assert list_warnings({"$literal": text}) == []


@pytest.mark.parametrize(
    "text",
    [
        *(
            "See the new-branch. Commit it in step 1.",
            "table.pdf",
            "table.path@example.com",
            "$5, or 10% to 20%",
        ),
        *(
            '<table id="x"><table>',
            '{"table": 1, "path": 2}',
            "[table] done",
            "echo ${HOME} $TABLE_NAME $(date)",
        ),
        {"$ref": "new-branch.commit"},
        pytest.param("{<[$(%" * 30_000, id="unclosed"),
    ],
)
def test_ordinary_text_is_not(text: JsonValue) -> None:
    assert list_warnings(text) == []
