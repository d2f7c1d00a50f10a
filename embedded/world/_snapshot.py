"""A snapshot of all external state that a saga can change."""

import json
import threading
from collections.abc import Collection, Mapping

from pydantic import BaseModel, ConfigDict

from embedded.environment import only, require_stand_ins
from embedded.world._aws import Bucket, EcsCluster, Machine, buckets, clusters, machines, task_definitions
from embedded.world._database import Database, database
from embedded.world._docker import Container, containers
from embedded.world._files import files
from embedded.world._providers import (
    Booking,
    Invoice,
    Mail,
    Order,
    Sent,
    bookings,
    invoices,
    mails,
    orders,
    sent,
)
from embedded.world._repositories import Message, messages, references

# A snapshot replaces the process-wide environment, so snapshots must not overlap.
ONE_AT_A_TIME = threading.Lock()


class World(BaseModel):
    """External state at one point in time, compared by value."""

    model_config = ConfigDict(frozen=True)
    git: dict[str, dict[str, str]]
    buckets: dict[str, Bucket]
    databases: dict[str, Database]
    containers: dict[str, Container]
    clusters: dict[str, EcsCluster]
    task_definitions: dict[str, dict[str, str]]
    messages: list[Message]
    orders: dict[str, Order]
    bookings: dict[str, Booking]
    invoices: dict[str, Invoice]
    mails: list[Mail]
    machines: dict[str, Machine]
    sent: list[Sent]
    files: dict[str, str]


def snapshot(environment: Mapping[str, str], *, without_schemas: Collection[str] = ()) -> World:
    """Snapshot the services in `environment`, as returned by `embedded.environment()`.

    Raises `NotLoopbackError` before any request if an address is not local, and the client's error if a provider
    does not respond. `without_schemas` lists database schemas to omit. `os.environ` is replaced during the call.
    Providers are read sequentially, so avoid concurrent writes.
    """
    require_stand_ins(environment)
    databases: dict[str, str] = json.loads(environment["RESCIND_DATABASES"])
    remotes: dict[str, str] = json.loads(environment["RESCIND_GIT_REMOTES"])
    with ONE_AT_A_TIME, only(environment):
        return World(
            git={alias: references(remote, environment) for alias, remote in remotes.items()},
            buckets=buckets(environment),
            databases={alias: database(dsn, without_schemas) for alias, dsn in databases.items()},
            containers=containers(environment),
            clusters=clusters(environment),
            task_definitions=task_definitions(environment),
            messages=messages(environment),
            orders=orders(environment),
            bookings=bookings(environment),
            invoices=invoices(environment),
            mails=mails(environment),
            machines=machines(environment),
            sent=sent(environment),
            files=files(environment),
        )
