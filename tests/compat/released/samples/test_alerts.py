"""The alert webhook keeps its JSON, so an all-clear also closes an incident that an earlier release opened."""

import pytest

from rescind.reconciliation import Alert
from tests.compat.released.compare import find_breaks, list_releases, load_snapshot
from tests.compat.released.samples.record_alerts import post_alert

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("release", list_releases("alert_webhook.json"))
async def test_stored_alerts_are_posted_as_in_the_release(release: str) -> None:
    for name, sample in load_snapshot(f"{release}/alert_webhook.json").items():
        assert (
            find_breaks(sample["body"], await post_alert(Alert.model_validate(sample["alert"])), name) == []
        )
