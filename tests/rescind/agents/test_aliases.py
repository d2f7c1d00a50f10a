"""The names from 0.2.0 keep working alongside their replacements."""

from dataclasses import astuple, replace

import pytest

from rescind.agents import AgentCalls, Limits


def test_limits_accept_either_name() -> None:
    """Both spellings set the same fields, including to zero."""
    limits = Limits(max_rollbacks=0, max_output_bytes=9)
    assert limits == Limits(returns=0, heard=9) == Limits(100, 0, (), 9)
    assert astuple(replace(limits, calls=1)) == (1, 0, (), 9)
    assert astuple(Limits()) == (100, 5, (), 4_000)


def test_limits_reject_both_names() -> None:
    """Neither spelling silently wins."""
    with pytest.raises(TypeError, match="max_rollbacks"):
        Limits(returns=1, max_rollbacks=1)
    with pytest.raises(TypeError, match="max_output_bytes"):
        Limits(heard=1, max_output_bytes=1)


def test_old_method_names() -> None:
    """They are the same functions."""
    assert (AgentCalls.heard, AgentCalls.heard_of_all) == (AgentCalls.call_or_error_text, AgentCalls.call_all)
