"""A snapshot of all external state that a saga can change."""

import json
import threading
from collections.abc import Collection, Mapping

from pydantic import BaseModel, ConfigDict

from embedded.environment import only, require_stand_ins
from embedded.world._aws import (
    Bucket,
    Ec2Instance,
    EcsCluster,
    read_buckets,
    read_clusters,
    read_instances,
    read_task_definitions,
)
from embedded.world._database import Database, snapshot_database
from embedded.world._docker import Container, read_containers
from embedded.world._files import read_files
from embedded.world._providers import (
    Booking,
    Invoice,
    Mail,
    Order,
    SentItem,
    read_bookings,
    read_invoices,
    read_mails,
    read_orders,
    read_sent_items,
)
from embedded.world._repositories import ChatMessage, read_chat_messages, read_git_refs

# A snapshot replaces the process-wide environment, so snapshots must not overlap.
ENVIRONMENT_LOCK = threading.Lock()


class World(BaseModel):
    """External state at one point in time, compared by value."""

    model_config = ConfigDict(frozen=True)
    git: dict[str, dict[str, str]]
    buckets: dict[str, Bucket]
    databases: dict[str, Database]
    containers: dict[str, Container]
    clusters: dict[str, EcsCluster]
    task_definitions: dict[str, dict[str, str]]
    messages: list[ChatMessage]
    orders: dict[str, Order]
    bookings: dict[str, Booking]
    invoices: dict[str, Invoice]
    mails: list[Mail]
    machines: dict[str, Ec2Instance]
    sent: list[SentItem]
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
    with ENVIRONMENT_LOCK, only(environment):
        return World(
            git={alias: read_git_refs(remote, environment) for alias, remote in remotes.items()},
            buckets=read_buckets(environment),
            databases={alias: snapshot_database(dsn, without_schemas) for alias, dsn in databases.items()},
            containers=read_containers(environment),
            clusters=read_clusters(environment),
            task_definitions=read_task_definitions(environment),
            messages=read_chat_messages(environment),
            orders=read_orders(environment),
            bookings=read_bookings(environment),
            invoices=read_invoices(environment),
            mails=read_mails(environment),
            machines=read_instances(environment),
            sent=read_sent_items(environment),
            files=read_files(environment),
        )
