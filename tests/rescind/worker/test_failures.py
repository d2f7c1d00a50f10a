"""Only an attempt that waits and is retried fails as benign, which keeps it out of Temporal's logs and metrics."""

import pytest
from temporalio.exceptions import ApplicationErrorCategory

from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._failures import InFlight, TooLate, to_application_error
from rescind.evidence import Evidence


@pytest.mark.parametrize(
    ("error_type", "is_retried", "category"),
    [
        (InFlight, True, ApplicationErrorCategory.BENIGN),
        (InFlight, False, ApplicationErrorCategory.UNSPECIFIED),
        (TooLate, True, ApplicationErrorCategory.UNSPECIFIED),
    ],
)
def test_wait_is_benign_only_while_the_step_is_retried(error_type, is_retried, category):
    evidence = Evidence(nothing_happened=True, try_again=is_retried)

    failure = to_application_error(error_type("no call was made"), evidence, RecordState.INTENDED)

    assert (failure.category, failure.non_retryable) == (category, not is_retried)
