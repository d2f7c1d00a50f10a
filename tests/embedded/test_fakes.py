"""The commands that add sample data or faults use the configured providers only if those are fakes."""

from pathlib import Path

import pytest

from embedded import StandInError
from embedded._fakes import find_fakes
from embedded.environment import only
from tests.support.compose_file import services

COMPOSE = services()["worker"]["environment"]
NEEDED = ("RESCIND_CRM_URL", "RESCIND_STRIPE_API_BASE", "RESCIND_STRIPE_API_KEY", "RESCIND_S3_ENDPOINT")


def test_settings_of_compose_are_used(tmp_path: Path) -> None:
    with only(COMPOSE):
        assert find_fakes(tmp_path, *NEEDED) == COMPOSE


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("RESCIND_CRM_URL", "https://crm.invalid"),
        ("RESCIND_STRIPE_API_BASE", ""),
        ("RESCIND_STRIPE_API_KEY", "sk_test_mine"),
        ("RESCIND_S3_ENDPOINT", ""),
    ],
)
def test_provider_that_may_be_real_is_rejected_only_where_needed(
    name: str, value: str, tmp_path: Path
) -> None:
    with only(COMPOSE | {name: value}):
        with pytest.raises(StandInError, match=name):
            find_fakes(tmp_path, *NEEDED)
        assert find_fakes(tmp_path, "RESCIND_SANDBOX_ADMIN_URL")[name] == value


def test_without_fakes_the_error_says_how_to_start_them(tmp_path: Path) -> None:
    with only({}), pytest.raises(StandInError, match="make up"):
        find_fakes(tmp_path)
