"""The timeouts and retries of model requests, in the form that Temporal's `OpenAIAgentsPlugin` takes."""

from datetime import timedelta

from temporalio.openai_agents import ModelActivityParameters

from model_limits import MODEL_OPTIONS

# Without heartbeats, the request of a crashed worker would wait for its whole timeout.
MODEL_PARAMS = ModelActivityParameters(**MODEL_OPTIONS, heartbeat_timeout=timedelta(seconds=30))
