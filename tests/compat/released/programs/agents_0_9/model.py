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
    call, last = calls[len(messages) // 2], messages[-1].parts[-1]
    if last.part_kind == "retry-prompt" or getattr(last, "outcome", None) == "failed":
        call = "final_result", {"success": False, "summary": str(last.content)}
    return ModelResponse([ToolCallPart(*call)])


MODEL = FunctionModel(follow_script)
