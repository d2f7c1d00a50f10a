"""A waiting saga stays within its daily Actions, and a crowd of them does not hold up an undo."""

import logging
import os
from unittest.mock import patch

import pytest

from benchmarks.against_release import CHECKOUT
from benchmarks.waiting_costs import measure_tree

pytestmark = pytest.mark.timeout(3600)  # these use the real intervals

DAILY_ACTIONS = {
    "Idle worker": 7200,
    "Sleeping": 0,
    "Sleeping with a key": 30,
    "Sleeping after quick steps": 30,
    "Waiting past a pivot": 300,
    "Waiting for a pending payment": 300,
    "Unfinished": 150,
    "Waiting for a lock": 7900,
}


@pytest.fixture(autouse=True)
def restored_process():
    with patch.dict(os.environ):
        yield
    logging.disable(logging.NOTSET)


@pytest.mark.trial
def test_no_wait_costs_more_than_its_limit():
    figures = measure_tree(CHECKOUT)
    assert figures["Idle worker"] > 0, "the server's counter was not read"
    assert {title: figures[title] for title, limit in DAILY_ACTIONS.items() if figures[title] > limit} == {}


@pytest.mark.trial
@pytest.mark.parametrize("crowd", [300, pytest.param(3000, marks=pytest.mark.soak)])
def test_terminated_saga_is_undone_within_two_sweeps_beside_waiting_ones(crowd):
    assert measure_tree(CHECKOUT, crowd=crowd)["Sweeps begun until the undo"] <= 2
