"""What the fixture for existing tests concludes from the errors of a mock."""

from rescind.evidence import NOTHING
from rescind.evidence._classification import classify_error
from rescind.evidence._exception_utils import mark_stand_in
from rescind.testing._existing_tests import _classify_mock_error


def test_mock_that_times_out_has_had_no_effect() -> None:
    evidence = classify_error(mark_stand_in(TimeoutError()), _classify_mock_error)
    assert evidence.outcome is NOTHING.outcome
