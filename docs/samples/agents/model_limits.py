"""The limits of an agent's model requests.

With an agent framework's defaults, a request that takes over a minute can time out and be retried forever, and a long
task can be stopped after as few as ten requests.

The saga is undone if the agent exceeds `MAX_REQUESTS`, or if a model request does not succeed within 30 minutes. Those
30 minutes keep running while no worker is up.

Rescind stops retrying a model request after a permanent error, such as a bad API key. It does so only if the attempts
are unlimited, so do not set `maximum_attempts` in the retry policy.
"""

from datetime import timedelta

from temporalio.common import RetryPolicy

MODEL_OPTIONS = {
    "start_to_close_timeout": timedelta(minutes=10),  # one attempt
    "schedule_to_close_timeout": timedelta(minutes=30),  # all attempts of one request
    "retry_policy": RetryPolicy(maximum_interval=timedelta(minutes=5)),
}
MAX_REQUESTS = 120  # enough for the 100 tool calls that Rescind allows
