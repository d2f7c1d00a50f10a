"""Tells the user of a data directory whose sagas deployed to Docker how to continue them."""

import os

from embedded.engine import SYSTEM, sockets
from embedded.environment import SOCKET_VARIABLE
from embedded.state import Description
from rescind_dev.settings import settings

# The ledger is asked because an old data folder may have used Docker without recording that anywhere else.
_FIND_DOCKER_STEP = "select from rescind.effect where tool = 'container.deploy' and state <> 'absent' limit 1"


def list_docker_notes(stack: Description) -> list[str]:
    """Return a note if the stack has no Docker engine although its ledger has steps that ran on one."""
    if stack.containers.socket:
        return []
    import psycopg  # noqa: PLC0415 - slow, and every fake service imports this

    with psycopg.connect(settings(stack)["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as ledger:
        try:
            if not ledger.execute(_FIND_DOCKER_STEP).rowcount:
                return []
        except psycopg.errors.UndefinedTable:  # no worker has installed the ledger yet
            return []
    socket = next(iter(sockets(os.environ)), SYSTEM)
    return [
        f"Sagas in {stack.directory} deployed containers to Docker, which is not in use now. New sagas deploy to the "
        f"fake ECS. To continue or undo the earlier ones, start again with {SOCKET_VARIABLE} set to their engine's "
        f"socket, as in `{SOCKET_VARIABLE}={socket} make up`."
    ]
