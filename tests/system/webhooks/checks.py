"""Runs `check_saga` or `check_tool` on a recipe in the current folder, and prints the failures as JSON.

The recipes declare their steps on import, so they get a process of their own.
"""

import importlib
import json
import os
import sys
from uuid import uuid4

from temporalio.client import Client

from rescind import RescindPlugin
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.cli import run
from rescind.testing import Fault, Verdict, check_saga, check_tool
from tests.system.webhooks.provider import Provider, serve


async def main(subject: str, *faults: str) -> int:
    shop = importlib.import_module("shop")
    provider = Provider(confirms=True, is_immediate=subject in UNDOABLE_ACTIVITIES)
    plugin = RescindPlugin(sweeping=None)
    address, namespace = os.environ["TEMPORAL_ADDRESS"], os.environ["TEMPORAL_NAMESPACE"]
    shop.app.state.client = client = await Client.connect(address, namespace=namespace, plugins=[plugin])
    async with serve(provider.app) as payments_url, serve(shop.app) as shop_url:
        os.environ.update(PAYMENTS_URL=payments_url, SHOP_URL=shop_url)
        if declared := UNDOABLE_ACTIVITIES.get(subject):
            request, ledger = declared.tool.request_type(order="17"), os.environ["RESCIND_LEDGER_ADMIN_DSN"]
            report = await check_tool(declared.tool, request, provider, ledger=ledger)
            results = [(each.law.name, each.verdict is not Verdict.FAILED, each.why) for each in report.laws]
        else:
            check = await check_saga(
                getattr(shop, subject),
                lambda: (uuid4().hex, 86_400),
                provider,
                activities=shop.ACTIVITIES,
                temporal=client,
                faults=[Fault[name] for name in faults],
            )
            results = [
                (each.fault.name, each.is_right, f"{each.found} {each.why} {each.advice}")
                for each in check.points
            ]
    sys.stdout.write(json.dumps(results))
    return 0


if __name__ == "__main__":
    run(main(*sys.argv[1:]))
