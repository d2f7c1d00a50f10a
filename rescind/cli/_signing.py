"""Signs the decisions of the commands with the operator's SSH key."""

import asyncio
from pathlib import Path

from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import open_ledger
from rescind.identity import Proof, SigningError, Statement, sign_statement


async def sign_if_required(
    dsn: str | None, statement: Statement, key: Path | None, namespace_id: str | None = None
) -> Proof | None:
    """Return a proof if a key is given or the workers have an operator policy.

    `namespace_id` is the workers' namespace, if it can differ from the saga's.
    """
    if key is None:
        namespaces = {statement.saga.partition("/")[0], namespace_id}
        async with open_ledger(dsn) as ledger:
            if not any([await ledger.requires_proof(namespace) for namespace in namespaces if namespace]):
                return None
    try:
        return await asyncio.to_thread(sign_statement, statement, key)
    except SigningError as error:
        raise Stopped(
            f"The decision needs your signature, but {error}. Nothing was sent.", ExitCode.BAD_INPUT
        ) from None
