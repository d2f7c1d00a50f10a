"""The planner's workflow name and failure types."""

PROPOSE_PLAN_WORKFLOW = "rescind.ProposePlan"

MODEL_NOT_READY = "ModelNotReady"
"""A configuration error, such as an unknown model or a rejected API key."""

MODEL_FAILED = "ModelFailed"
"""A model or network error."""
