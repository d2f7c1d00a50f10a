"""No life of a step ends wrongly without an alert, outside the known limits, or is worse than it was on 0.9.0."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.rescind.worker.search.declarations import RECOMMENDED, list_declarations
from tests.rescind.worker.search.life import Life, read_lives
from tests.rescind.worker.search.recording import RELEASE_ARCHIVE
from tests.rescind.worker.search.report import Report

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1800)]

_ROOT = Path(__file__).parents[4]

_SAMPLE = (
    "keys/key/keyed",
    "keys/key/keyed/forgets",
    "nokeys/key/keyless/manual",
    "nokeys/key/remainder/tool",
    "named/args/remainder",
    "nokeys/none/keyless/bare",
    "nokeys/key/keyless/resends",
)
_SETTER = "setter/state/remainder/bare"


def _split_search() -> dict[str, list[str]]:
    """Give each declaration with two disturbances a part of its own, and group the others by provider."""
    parts: dict[str, list[str]] = {}
    for declaration in list_declarations("*"):
        name = str(declaration)
        parts.setdefault(name if name in RECOMMENDED else f"other-{declaration.provider}", []).append(name)
    return parts


def _run_python(*arguments: str | Path) -> str:
    process = subprocess.run(
        [sys.executable, *arguments], cwd=_ROOT, capture_output=True, text=True, check=False
    )
    assert process.returncode in (0, 3), process.stderr
    return process.stdout


def _search(folder: Path, *arguments: str | Path) -> list[Life]:
    """The search replaces Rescind's clocks, so it runs in a process of its own."""
    _run_python("-m", __package__, "run", "--output", folder / "lives.jsonl", *arguments)
    lives = list(read_lives(folder / "lives.jsonl"))
    assert lives
    return lives


def _check_lives(lives: list[Life]) -> None:
    report = Report(lives, "lives")
    print(report)  # noqa: T201  (`pytest -s` shows the figures)
    if report.violations:
        pytest.fail(f"{report}\n\nTo trace a life, run: python -m {__package__} replay 'NAME'", pytrace=False)


def test_sample_of_lives_breaks_no_rule(tmp_path: Path) -> None:
    _check_lives(_search(tmp_path, "--depth", "1", *_SAMPLE, _SETTER))


@pytest.mark.trial
@pytest.mark.parametrize("part", _split_search())
def test_whole_search_breaks_no_rule(part: str, tmp_path: Path) -> None:
    _check_lives(_search(tmp_path, *_split_search()[part]))


@pytest.mark.trial
def test_released_version_ends_as_recorded(tmp_path: Path) -> None:
    lives = _search(tmp_path, "--library", RELEASE_ARCHIVE, "--depth", "1", *_SAMPLE)
    changed = [life.name for life in lives if not life.is_recorded or life.ending != life.twin]
    assert not changed, f"The search has changed. Run: python -m {__package__} record"


@pytest.mark.trial
def test_search_finds_the_known_faults_of_an_earlier_release(tmp_path: Path) -> None:
    archive = RELEASE_ARCHIVE.with_name("rescind-0.8.0.zip")
    lives = _search(tmp_path, "--library", archive, "--depth", "1", *_SAMPLE)
    assert Report(lives).violations.keys() >= {
        "silently wrong where 0.9.0 was not: half committed",
        "silently wrong where 0.9.0 was not: effect remains",
        "a step is adopted after an error without an alert",
        "a keyless refund of manual work is repeated",
    }


@pytest.mark.release
def test_replay_traces_answers_errors_and_alerts() -> None:
    trace = _run_python(
        "-m", __package__, "replay", "keys/key/keyed one/one/http refund#1:429s failed#1:retry"
    )
    for text in ("kind='429'", "compensate 3 raised Stuck", "listed as failed", "Violations: none"):
        assert text in trace


def test_provider_operator_plain_saga_and_judge_import_nothing_from_rescind() -> None:
    program = f"import sys; from {__package__} import judge, plain_saga, provider, world; print(*sys.modules)"
    assert [name for name in _run_python("-c", program).split() if name.startswith("rescind")] == []
