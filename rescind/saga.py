"""The workflow side of a saga: deterministic code that schedules activities and performs no I/O."""

from rescind._core.saga._interceptor import get_worker_catalogue
from rescind._core.saga._registry import QUERY
from rescind._core.saga._saga import Saga, saga_of_this_workflow

__all__ = ["QUERY", "Saga", "get_worker_catalogue", "saga_of_this_workflow"]
