"""The planner's workflow name and failure types."""

PROPOSE = "rescind.ProposePlan"

NOT_READY = "ModelNotReady"
"""A configuration error, such as an unknown model or a rejected API key."""

MODEL_FAILED = "ModelFailed"
"""A model or network error."""
