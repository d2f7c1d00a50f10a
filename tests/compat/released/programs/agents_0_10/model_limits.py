from datetime import timedelta

from temporalio.common import RetryPolicy

MODEL_OPTIONS = {
    "start_to_close_timeout": timedelta(minutes=10),  # one attempt
    "schedule_to_close_timeout": timedelta(minutes=30),  # all attempts of one request
    "retry_policy": RetryPolicy(maximum_interval=timedelta(minutes=5)),
}
MAX_REQUESTS = 120  # enough for the 100 tool calls that Rescind allows
