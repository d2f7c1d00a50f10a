"""A script that stands in for the LLM. It reserves, charges and ships by express, and reports the first failure.

If the agent has the tool `give_voucher`, the script also gives a voucher of 60 euros.

To use a real model, set `MODEL` on the last line to the result of `infer_model` from `pydantic_ai.models`. That call
creates the client outside the workflow's sandbox, as Bedrock requires. Each model provider needs its own package, and
its own credentials in the worker's environment:

Model name      Install                      Set for the worker
openai:NAME     pydantic-ai-slim[openai]     OPENAI_API_KEY
anthropic:NAME  pydantic-ai-slim[anthropic]  ANTHROPIC_API_KEY
google:NAME     pydantic-ai-slim[google]     GOOGLE_API_KEY
bedrock:NAME    pydantic-ai-slim[bedrock]    AWS credentials and AWS_DEFAULT_REGION, or AWS_PROFILE
"""

from pydantic_ai.messages import ModelResponse, ToolCallPart
from pydantic_ai.models.function import FunctionModel


async def follow_script(messages, info) -> ModelResponse:
    *_, order, item = messages[0].parts[-1].content.split()  # the goal's last two words
    calls = [
        ("activity-reserve", {"order": order, "item": item}),
        ("activity-charge", {"order": order, "item": item}),
        ("activity-ship_express", {"order": order, "item": item}),
        ("final_result", {"success": True, "summary": f"Order {order} is shipped."}),
    ]
    if any(tool.name == "give_voucher" for tool in info.function_tools):
        calls.insert(2, ("give_voucher", {"cents": 6000}))
    call, last = calls[len(messages) // 2], messages[-1].parts[-1]
    is_refused = last.part_kind == "retry-prompt" or getattr(last, "outcome", None) == "failed"
    if is_refused or str(last.content).startswith("The call failed"):
        call = "final_result", {"success": False, "summary": str(last.content)}
    return ModelResponse([ToolCallPart(*call)])


MODEL = FunctionModel(follow_script)
