"""The provider, and `check_saga` for a saga of the named activities."""

import uuid

import pytest

from rescind.testing import Fault, check_saga
from tests.rescind.http_errors import provider, steps


@pytest.fixture(scope="package")
def url():
    with provider.serve() as address, pytest.MonkeyPatch.context() as patch:
        patch.setenv("PROVIDER_URL", address)
        yield address


@pytest.fixture(scope="package")
async def checked_client(connect_app):
    return await connect_app([steps.BOOK], own_namespace="http-errors")


@pytest.fixture
def check(checked_client, url):
    def run(*names, faults=(Fault.HTTP_ERROR,), **options):
        return check_saga(
            steps.RunSteps,
            lambda: (uuid.uuid4().hex, names),
            lambda arguments: provider.list_kinds(arguments[0]),
            activities=steps.ACTIVITIES,
            temporal=checked_client,
            faults=faults,
            **options,
        )

    return run
