"""A sensitive value in a workflow's own exception is masked wherever the exception is recorded."""

import traceback

import pytest
from temporalio.api.failure.v1 import Failure
from temporalio.converter import DataConverter
from temporalio.exceptions import ApplicationError

from rescind._core.saga._undo_reason import mask_error
from tests.rescind.encryption.vault import IBAN


@pytest.mark.parametrize("link", ["__cause__", "__context__"])
async def test_traceback_and_failure_are_masked(link: str) -> None:
    error = ApplicationError(f"declined {IBAN}", 7, type="Declined", non_retryable=True)
    setattr(error, link, ExceptionGroup("checks", [KeyError(IBAN)]))

    mask_error(error, {IBAN})

    await DataConverter.default.encode_failure(error, failure := Failure())
    assert IBAN not in f"{traceback.format_exception(error)} {failure}"
    assert failure.message == "declined •••"
    assert (error.type, error.details, error.non_retryable) == ("Declined", (7,), True)
