"""Names the cases of a test, and chooses those that are tried after each change."""

from collections.abc import Iterable
from typing import Any

import pytest


def one_quick(cases: Iterable[Any]) -> list[Any]:
    """Cases of a parametrization: the test's own tier tries the first, the release checks the others.

    A tuple holds the values of several arguments.
    """
    first, *others = ((case if isinstance(case, tuple) else (case,)) for case in cases)
    return [pytest.param(*first), *(pytest.param(*each, marks=pytest.mark.release) for each in others)]


def table(names: str, rows: dict[str, Any]) -> pytest.MarkDecorator:
    """Parametrize a test with named situations."""
    return pytest.mark.parametrize(names, list(rows.values()), ids=list(rows))
