from pydantic_ai.durable_exec.temporal import PydanticAIPlugin

from assistant import Assistant
from rescind import RescindPlugin
from rescind.cli import connect, run, serve
from toolbox import TOOLS


async def main() -> int:
    client = await connect(plugins=[PydanticAIPlugin(), RescindPlugin(TOOLS)])
    return await serve(client, [Assistant], task_queue="assistant")


run(main())
