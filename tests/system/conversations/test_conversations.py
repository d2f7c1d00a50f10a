"""Whatever an erratic model does, the books match the reports, and operators hear only of what needs them.

To repeat conversation `c000123`, set `RESCIND_SEED=123 RESCIND_CONVERSATIONS=1` and select `whole`.
"""

import os
from collections import Counter

import pytest

from tests.compat.released.compare import FOLDER
from tests.support.exemptions import count_exemptions
from tests.system.conversations import judge
from tests.system.conversations.evidence import Evidence
from tests.system.conversations.scripts import Call, Conversation, Script, draw_conversation
from tests.system.conversations.trial import MIN_CONVERSATIONS_FOR_KILL, run_trial

SEED = int(os.environ.get("RESCIND_SEED") or 1)
SIZE = int(os.environ.get("RESCIND_CONVERSATIONS") or (1000 if os.environ.get("RESCIND_SOAK") else 300))
SAMPLE_SIZE = 15
CONTROL_SIZE = 100

pytestmark = pytest.mark.timeout(900 + 4 * SIZE)

CHARGE, REFUND, EMAIL = Call("charge", "fee"), Call("refund", "fee"), Call("email", "receipt")
FAULTS_OF_0_6 = [
    (
        judge.nothing_is_refunded_twice_silently,
        Conversation("refund-then-rollback", "pydantic-ai", [Script([[CHARGE], [REFUND]], "give_up")]),
    ),
    (
        judge.nothing_is_refunded_twice_silently,
        Conversation(
            "refund-then-undo",
            "agent-calls",
            [Script([[call]]) for call in (CHARGE, REFUND, Call("undo", "1"))],
        ),
    ),
    (
        judge.no_step_of_a_failed_agent_is_committed,
        Conversation(
            "failed-colleague",
            "openai-agents",
            [Script([[Call("ask", script=Script([[CHARGE]], "failure"))]])],
        ),
    ),
    (
        judge.no_irreversible_call_follows_a_failed_call,
        Conversation(
            "sold-out",
            "langgraph",
            [Script([[Call("book", "room", "declined"), Call("message", "booked"), EMAIL]])],
        ),
    ),
    (
        judge.no_write_follows_a_step_in_doubt,
        Conversation(
            "lost-wire",
            "activity-as-tool",
            [Script([[Call("wire", "rent", "lost response")], [Call("wire", "rent")]])],
            shows_errors=True,
        ),
    ),
]
KNOWN = [conversation for _, conversation in FAULTS_OF_0_6]


def draw(first: int, count: int) -> list[Conversation]:
    return [*map(draw_conversation, range(first, first + count))]


def summarize(found: list[Evidence]) -> str:
    writes = [write for each in found for write in each.writes]
    figures = {
        "conversations": len(found),
        **Counter(f"sagas {turn.report.outcome}" for each in found for turn in each.turns if turn.report),
        **Counter(f"{write.function} entries" for write in writes if write.entry),
        **Counter(write.fault for write in writes if write.fault),
        "killed workers": sum(each.has_killed_worker for each in found),
        "conversations with an alert": sum(bool(each.alerts) for each in found),
        **{f"violate {check.__name__}": sum(any(check(each)) for each in found) for check in judge.CHECKS},
    }
    return "".join(f"\n{count:6} {name}" for name, count in figures.items())


@pytest.fixture(scope="module", params=["sample", pytest.param("whole", marks=pytest.mark.trial)])
async def found(request, servers, tmp_path_factory) -> list[Evidence]:
    conversations = KNOWN + draw(SEED, SAMPLE_SIZE) if request.param == "sample" else draw(SEED, SIZE)
    folder = tmp_path_factory.mktemp("conversations")
    evidence = await run_trial(servers, folder, conversations)
    print(f"{summarize(evidence)}\nConversations and logs: {folder}")  # noqa: T201 - shown by `pytest -s`
    return evidence


@pytest.mark.parametrize("check", judge.CHECKS)
@count_exemptions("conversations")
def test_every_conversation_passes(found: list[Evidence], check: judge.Check) -> None:
    lines = "\n".join(f"{line}: {each.conversation}" for each in found for line in check(each))
    assert not lines, lines


def test_email_was_deferred_and_a_worker_was_killed(found: list[Evidence]) -> None:
    assert all(each.defers for each in found)
    assert any(each.has_killed_worker for each in found) == (len(found) >= MIN_CONVERSATIONS_FOR_KILL)


@pytest.mark.trial
@pytest.mark.control
async def test_trial_finds_the_faults_of_0_6(servers, tmp_path) -> None:
    """This control shows that the trial can fail, in the smallest cases and in drawn ones."""
    # In a streamed graph, 0.6.0 retries a model's permanent error forever.
    drawn = [each for each in draw(1, CONTROL_SIZE) if not (each.streams and each.framework == "langgraph")]
    found = await run_trial(servers, tmp_path, KNOWN + drawn, FOLDER / "rescind-0.6.0.zip")
    print(f"{summarize(found)}\nConversations and logs: {tmp_path}")  # noqa: T201 - shown by `pytest -s`
    for (check, _), smallest in zip(FAULTS_OF_0_6, found, strict=False):
        assert any(check(smallest)), smallest.describe()
        assert any(line for each in found[len(KNOWN) :] for line in check(each)), check.__name__
