"""The workflow side of a saga: deterministic code that schedules activities and performs no I/O."""

from rescind.saga._registry import QUERY
from rescind.saga._saga import Saga, saga_of_this_workflow

__all__ = ["QUERY", "Saga", "saga_of_this_workflow"]
