"""Finds the fake services for the commands that add sample data or faults to them."""

import os
from pathlib import Path
from urllib.parse import urlsplit

from embedded.environment import STRIPE_KEY, environment
from embedded.state import running
from rescind_dev.errors import StandInError

BROKEN_IMAGE = "rescind-demo:broken"  # the fake ECS fails its deployment
_ADMIN_VARIABLE = "RESCIND_SANDBOX_ADMIN_URL"


def find_fakes(directory: Path, *needed: str) -> dict[str, str]:
    """Return the settings of the local services, or else this process's own if they name fakes, as under Compose.

    Args:
        directory: The data directory of the local services.
        needed: The variables that the command uses.

    Raises:
        StandInError: There are no fake services, or a needed variable may name a real provider.
    """
    if services := running(directory):
        return environment(services)
    if not os.environ.get(_ADMIN_VARIABLE):
        raise StandInError(
            "No fake services are running. Start them with `make up`, or run this command with "
            "`docker compose exec worker`."
        )
    for name in needed:
        if not _is_fake(name, os.environ.get(name, "")):
            raise StandInError(
                f"{name} does not name a fake service, so nothing was changed. Remove your own value of it to use "
                "this command."
            )
    return dict(os.environ)


def _is_fake(name: str, value: str) -> bool:
    if name == "RESCIND_STRIPE_API_KEY":
        return value == STRIPE_KEY
    # These are the names of the services in docker-compose.yml.
    return urlsplit(value).hostname in ("sandbox", "stripe", "s3", "ecs")
