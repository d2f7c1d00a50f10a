"""The four providers' clients, all with default settings, and the record that each provider keeps of its writes."""

import functools
import json
import os
import time
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import boto3
from pydantic import BaseModel
from pymongo import MongoClient
from sqlalchemy import create_engine, text

from rescind.sql import marker_table_ddl

BUCKET = "labels"
_LATENCY_SECONDS = 0.1


class Address(BaseModel):
    """The order that set a customer's address, and a mark that its writer chose."""

    order: str = ""
    mark: str = ""


class Write(NamedTuple):
    """An effect that was applied (1) or removed (-1)."""

    at: float
    provider: str
    change: int


@contextmanager
def add_latency() -> Generator[None]:
    """Wait before and after a write, as on a real network, so that a fault can come on either side of it."""
    time.sleep(_LATENCY_SECONDS)
    yield
    time.sleep(_LATENCY_SECONDS)


class Providers:
    """One client for each provider, on its port in `ports`."""

    def __init__(self, ports: Mapping[str, int], s3_user: str, s3_password: str) -> None:
        self.stock = create_engine(f"postgresql+psycopg://postgres@127.0.0.1:{ports['stock']}/postgres")
        self.payments = create_engine(f"mysql+pymysql://root@127.0.0.1:{ports['payment']}/shop")
        self.customers = MongoClient("127.0.0.1", ports["address"], directConnection=True).shop.customers
        session = boto3.Session(s3_user, s3_password, region_name="us-east-1")
        self.s3 = session.client("s3", endpoint_url=f"http://127.0.0.1:{ports['label']}")

    def close(self) -> None:
        self.stock.dispose()
        self.payments.dispose()
        self.customers.database.client.close()
        self.s3.close()

    def create_schemas(self, customers: Iterable[str]) -> None:
        """No table has a constraint on the order, so that a duplicate stays visible."""
        with self.stock.begin() as db:
            db.exec_driver_sql(marker_table_ddl())
            db.execute(
                text("create table moves (ord text, change int, at timestamptz default clock_timestamp())")
            )
        with self.payments.begin() as db:
            columns = "id serial, ord text, step varchar(200), charged double, refunded double, index (step)"
            db.execute(text(f"create table payments ({columns})"))
        self.customers.insert_many(
            {"_id": name, "address": Address().model_dump(), "log": []} for name in customers
        )
        self.s3.create_bucket(Bucket=BUCKET)
        self.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})

    def read_address(self, customer: str) -> Address:
        return Address(**self.customers.find_one({"_id": customer})["address"])

    def swap_address(self, customer: str, order: str, old: Address, new: Address) -> bool:
        """Compare and set for an order, and log the write in the same operation."""
        entry = [order, 1 if new.order == order else -1, time.time()]
        update = {"$set": {"address": new.model_dump()}, "$push": {"log": entry}}
        with add_latency():  # the comment tells the proxy whose write this is
            result = self.customers.update_one(
                {"_id": customer, "address": old.model_dump()}, update, comment=order
            )
        return result.matched_count == 1

    def read_writes(self) -> dict[str, list[Write]]:
        """Return each order's writes at all providers, oldest first. Rescind has no part in this."""
        self.stock.dispose()  # a crash has broken the pooled connections
        self.payments.dispose()
        writes = defaultdict(list)
        readers = {
            "stock": self._read_moves,
            "address": self._read_address_logs,
            "payment": self._read_payments,
            "label": self._read_labels,
        }
        for provider, read in readers.items():
            for order, change, at in read():
                writes[order].append(Write(float(at), provider, change))
        return {order: sorted(found) for order, found in writes.items()}

    def find_lost_addresses(self) -> set[str]:
        """Return the orders whose address was removed by anything but their own undo or a later order."""
        lost = set()
        for customer in self.customers.find():
            applied = []
            for order, change, _ in customer["log"]:
                if change > 0:
                    applied.append(order)
                elif applied and (removed := applied.pop()) != order:
                    lost.add(removed)
            if applied and applied[-1] != customer["address"]["order"]:
                lost.add(applied[-1])
        return lost

    def _read_moves(self) -> Iterator[tuple[str, int, float]]:
        with self.stock.connect() as db:
            yield from db.execute(text("select ord, change, extract(epoch from at) from moves"))

    def _read_address_logs(self) -> Iterator[tuple[str, int, float]]:
        for customer in self.customers.find():
            yield from customer["log"]

    def _read_payments(self) -> Iterator[tuple[str, int, float]]:
        with self.payments.connect() as db:
            yield from db.execute(text("select ord, 1, charged from payments"))
            yield from db.execute(text("select ord, -1, refunded from payments where refunded is not null"))

    def _read_labels(self) -> Iterator[tuple[str, int, float]]:
        """A second PUT or DELETE of a key changes nothing, so it is not a write."""
        versions = [
            (version["LastModified"].timestamp(), version["Key"], change)
            for page in self.s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET)
            for kind, change in (("Versions", 1), ("DeleteMarkers", -1))
            for version in page.get(kind, [])
        ]
        last_changes = {}
        for at, key, change in sorted(versions):
            if last_changes.get(key, -1) != change:
                last_changes[key] = change
                yield key.partition("/")[0], change, at


@functools.cache
def get_providers() -> Providers:
    """Return a worker's clients, which reach the providers through the trial's proxies."""
    return Providers(**json.loads(os.environ["CHAOS_PROVIDERS"]))


def record_alert(order: str | None, causes: list[str], message: str) -> None:
    """Append an alert about an order, or about the sweeper's findings, to the file that both workers share."""
    line = json.dumps({"at": time.time(), "order": order, "causes": causes, "message": message})
    with Path(os.environ["CHAOS_ALERTS"]).open("ab", buffering=0) as file:
        file.write(f"{line}\n".encode())
