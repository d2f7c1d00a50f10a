"""`check_saga` for a saga of the named activities."""

import pytest

from rescind.testing import check_saga
from tests.rescind.further_runs import steps


@pytest.fixture(scope="package")
async def checked_client(connect_app):
    return await connect_app([steps.SEAT], own_namespace="further-runs")


@pytest.fixture
def check(checked_client):
    def run(*names, faults, **options):
        return check_saga(
            steps.RunSteps,
            lambda: (steps.open_account(), names),
            lambda arguments: steps.read_account(arguments[0]),
            activities=steps.ACTIVITIES,
            temporal=checked_client,
            faults=faults,
            **options,
        )

    return run
