"""Lets the user of the chat in `chat.py` approve irreversible steps, in place of an operator.

`say` sends the user's message to the chat's workflow, and polls for waiting steps until the reply arrives. For each
waiting step, it calls `confirm`, your own function that asks the user, and sends the decision as an Update. Tools that
are not in `USER_MAY_APPROVE` still wait for an operator.
"""

import asyncio

from temporalio.client import Client, WorkflowUpdateStage

from rescind import SagaReport

USER_MAY_APPROVE = {"activity.send_receipt"}


async def say(client: Client, chat_id: str, user: str, message: str, confirm) -> str:
    chat = client.get_workflow_handle(chat_id)
    turn = await chat.start_update("say", message, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
    run = client.get_workflow_handle(chat_id, run_id=turn.workflow_run_id)
    reply = asyncio.create_task(turn.result())
    while not (await asyncio.wait([reply], timeout=1))[0]:
        for step in (await run.query("rescind_report", result_type=SagaReport)).steps:
            if step.waits and step.tool in USER_MAY_APPROVE:
                verdict = "approve" if await confirm(step.summary) else "reject"
                decision = {
                    "step": step.step,
                    "digest": step.waits.digest,
                    "who": user,
                    "note": "in the chat",
                }
                await run.execute_update(verdict, decision)
    return reply.result()
