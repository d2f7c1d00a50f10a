"""Idempotency keys and their stored responses."""

import hashlib
from typing import Any

from psycopg.types.json import Jsonb
from pydantic import BaseModel

from embedded.sandbox.answers import refused
from embedded.sandbox.storage import Connection, canonical


def digest_of(body: BaseModel) -> str:
    """Return the SHA-256 of the request's canonical JSON."""
    return hashlib.sha256(canonical(body.model_dump(mode="json"))).hexdigest()


async def answered(connection: Connection, system: str, key: str, digest: str) -> dict[str, Any] | None:
    """Return the key's stored response. For a new key, lock it for this transaction and return None.

    Waits for concurrent calls with the same key. Raises 410 if the key was cancelled and 422 if it was used with
    another body.
    """
    cursor = await connection.execute(
        "insert into idempotency (system, key, digest) values (%s, %s, %s) on conflict do nothing "
        "returning true as new",
        (system, key, digest),
    )
    if await cursor.fetchone():
        return None
    cursor = await connection.execute(
        "select digest, answer from idempotency where (system, key) = (%s, %s)", (system, key)
    )
    row = await cursor.fetchone()
    if row is None or row["answer"] is None:
        raise refused(410, "cancelled_key", f"The key {key} was cancelled before. Nothing was done.")
    if row["digest"] != digest:
        raise refused(422, "key_reused", f"The key {key} was used with another body. Nothing was done.")
    response: dict[str, Any] = row["answer"]
    return response


async def keep_answer(connection: Connection, system: str, key: str | None, answer: dict[str, Any]) -> None:
    """Store the response for this key."""
    await connection.execute(
        "update idempotency set answer = %s where (system, key) = (%s, %s)", (Jsonb(answer), system, key)
    )
