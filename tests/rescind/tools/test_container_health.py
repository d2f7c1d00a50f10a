"""What counts as healthy, by the words of engines that are not Docker's."""

from typing import Any, ClassVar, cast

import pytest

from rescind.tools.docker import _engine


@pytest.mark.parametrize(
    "health", [None, {"Status": "", "FailingStreak": 0, "Log": None}, {"Status": "none"}]
)
def test_container_without_health_status_is_healthy_if_it_stays_up(health: dict[str, Any] | None) -> None:
    """Podman before 5.0 gives an empty word where an image has no health check; then it counts that it stays up."""

    class Answered:
        """A container as such an engine answers."""

        attrs: ClassVar[dict[str, Any]] = {
            "RestartCount": 0,
            "State": {"Running": True, "StartedAt": "2026-01-01T00:00:00.0Z", "Health": health},
        }

        def reload(self) -> None:
            """It stays as it is."""

    _engine.wait_until_healthy(cast("Any", Answered()), within=1, stays_up=0.1)
