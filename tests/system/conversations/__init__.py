"""An erratic scripted model drives one support agent through each framework.

A seeded script stands in for an erratic model. It drives one support agent through pydantic-ai, OpenAI Agents,
LangGraph, `AgentCalls` and `activity_as_tool`, in the workflow sandbox, as single sagas and as chats. It repeats and
reverses calls, calls in parallel, delegates, streams, apologizes and fails, while responses are lost and workers are
killed. `judge.py` reads the provider's books, the model's transcript, the reports and the alerts, and checks that:

- the books match each saga's report, and no undo doubles a refund without an alert that names the charge;
- no step of a failed sub-agent is committed;
- no irreversible call follows a failed call of its response, and no write follows a step in doubt;
- a deferred email is sent once, unless its work was undone before the commit;
- a clean rollback alerts nobody, and a run that has no reason to fail makes its calls and commits.

CI runs 20 conversations, `make trials` 300 and `make soak` 1,000. The control finds each known fault of 0.6.0
within 100. A seed fixes the script but not the timing. This command repeats conversation `c000123`, and prints the
folder that has its transcript and the workers' log:

    RESCIND_SEED=123 RESCIND_CONVERSATIONS=1 python -m pytest tests/system/conversations -k whole -s
"""
