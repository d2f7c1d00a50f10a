"""The payloads of Temporal's integration with the OpenAI Agents SDK."""

from pydantic_core import to_json
from temporalio.api.common.v1 import Payload
from temporalio.openai_agents import OpenAIPayloadConverter
from temporalio.openai_agents import _invoke_model_activity as _asking

from rescind.agents import openai_agents  # noqa: F401  (importing it patches the converter)


def test_model_input_with_unknown_field_is_decoded_unchanged() -> None:
    """It reaches the model as it is, and so does a text that newer types take for something else."""
    item = {"role": "user", "content": "hi", "to_come": 1}
    payload = Payload(metadata={"encoding": b"json/plain"}, data=to_json({"input": [item]}))
    (read,) = OpenAIPayloadConverter().from_payloads([payload], [_asking.ActivityModelInput])
    assert read["input"] == [item]
