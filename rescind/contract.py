"""The tool contract: a tool's activities, their inputs and results, and the validation of its declaration."""

from rescind._core.contract._errors import get_cause_message
from rescind._core.contract._sensitive import find_secrets, find_sensitive_names, mask_fields
from rescind._core.contract._tool import get_activity_names

__all__ = ["find_secrets", "find_sensitive_names", "get_activity_names", "get_cause_message", "mask_fields"]
