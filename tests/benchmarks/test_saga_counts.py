"""No count of a saga's cost is more than 3% above its record. `saga_counts --record` accepts an intended rise."""

import json
import logging
import os
import shutil
from unittest.mock import patch

import pytest

from benchmarks import saga_counts
from benchmarks.against_release import CHECKOUT
from benchmarks.counted_cases import CASES, MEASURES
from benchmarks.saga_counts import count_tree, find_rises, has_git_history, load_limits, read_versions
from benchmarks.sql_instructions import has_valgrind
from benchmarks.variants import run_durable_servers

pytestmark = pytest.mark.timeout(900)  # tracing is slow, and other versions need two counts

LARGE = "4 kB, `undoable`, committed"
TAUGHT = "Payments, committed"

SQL_WASTE = """
_install_once = install


def install(dsn, **options):
    import psycopg

    _install_once(dsn, **options)
    with psycopg.connect(dsn) as admin:
        admin.execute("alter table rescind.journal add check (md5(repeat(saga, 300)) <> '')")
"""

WASTE = """
_dump_once = dump_request


def dump_request(request):
    return _strip_keys(frozenset(), _dump_once(request))
"""


@pytest.fixture(scope="module")
def servers():
    with patch.dict(os.environ), run_durable_servers():
        logging.disable(logging.NOTSET)
        yield


@pytest.mark.trial
@pytest.mark.usefixtures("servers")
def test_no_count_has_risen():
    titles = list(CASES)
    assert list(find_rises(count_tree(CHECKOUT, titles), load_limits(titles, read_versions()))) == []


@pytest.mark.soak
@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("changed", [{}, {"python": "another"}], ids=["these_versions", "other_versions"])
def test_one_more_walk_of_the_argument_is_a_rise(tmp_path, changed):
    if changed and not has_git_history():
        pytest.skip("the clone lacks the commit that wrote the record")
    shutil.copytree(CHECKOUT / "rescind", tmp_path / "rescind")
    with (tmp_path / "rescind/_core/contract/_serialization.py").open("a") as source:
        source.write(WASTE)
    rises = find_rises(count_tree(tmp_path, [LARGE]), load_limits([LARGE], read_versions() | changed))
    assert [(title, measure) for title, measure, _, _ in rises] == [(LARGE, "Bytecodes")]


@pytest.mark.soak
@pytest.mark.usefixtures("servers")
@pytest.mark.skipif(
    not has_valgrind(), reason="valgrind is not installed, so no SQL instructions are counted"
)
def test_more_work_in_the_ledger_is_a_rise(tmp_path):
    shutil.copytree(CHECKOUT / "rescind", tmp_path / "rescind")
    with (tmp_path / "rescind/ledger/__init__.py").open("a") as source:
        source.write(SQL_WASTE)
    rises = find_rises(count_tree(tmp_path, [TAUGHT]), load_limits([TAUGHT], read_versions()))
    assert [(title, measure) for title, measure, _, _ in rises] == [(TAUGHT, "SQL instructions")]


def test_record_has_every_case_and_measure():
    recorded = json.loads(saga_counts.RECORD.read_text())["counts"]
    assert {title: tuple(row) for title, row in recorded.items()} == dict.fromkeys(CASES, MEASURES)


@pytest.mark.parametrize(
    ("recorded", "counted", "is_rise"),
    [
        (1000, 1030, False),
        (1000, 1031, True),
        (1000, 500, False),
        (18, 19, True),
        (0, 0, False),
        (0, 1, True),
    ],
)
def test_limit_is_three_percent(recorded, counted, is_rise):
    assert any(find_rises({"case": {"RPCs": counted}}, {"case": {"RPCs": recorded}})) is is_rise
