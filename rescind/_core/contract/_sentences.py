"""Text that one release stores and another parses or hashes.

Never reword it: add a constant, and keep reading the old one. `_stored_texts.py` has the readers. Each release's
snapshot has every constant of this module under its name. The bundled tools and the example application do not import
this module, so `tests/compat/released/sentences.py` lists their text.
"""

# Read back from workflow histories and schedules.

CHANGED_REASON = "the request has changed since it was approved"
"""The reason with which a worker sends a step back to its approvers. It decides whether a replay starts a timer."""

NOT_OUR_UNDO_SUFFIX = ", but Rescind did not undo it"
"""Ends the detail of an effect that disappeared while its step was stuck. An encrypted all-clear keeps only this."""

UNREPEATED_MARK = "It never returned, so check that it did all of its work"
"""A repair after a failover looks for this in an undo's result, because workflows reject a new `Restoration` field."""

REPEAT_MESSAGE = "this call repeats the finished step {step}"
REPEAT_REMEDY = (
    "Keep the step only if the work must happen again, for example to set a value back, and then give it an ID of its "
    "own. Otherwise omit it, and refer to the finished step"
)
"""Tell a model that its new plan repeats a finished step. Later validations look for both, to see that it was told."""

NOT_STARTED_MARK = " was not started: "
"""Tells a repair that the ledger rejected an attempt before its call."""

OPERATOR_TIMER_PREFIX = "wait for an operator: "
APPROVAL_TIMER_PREFIX = "wait for approval: "
"""These two labels tell `resume` that a timer is Rescind's own, and only makes the workflow read the ledger."""

KEEP_TERMINATION_REASON = "an operator stopped the saga and kept its effects; see `rescind show`"
"""Temporal does not encrypt this, so it omits the operator's note."""

EFFECT_NOT_FOUND = "the lookup does not find the effect"
"""Commands compare the reply to `look_up` with this."""

OTHER_RUN_ORIGIN = "from an earlier run or a child saga"
"""Ends, in parentheses, the summary of a step that this run did not start."""

GRADES_PREFIX = "grades of the compensations: "
"""Starts a line of a saga's details in the Web UI."""

RESUME_COMMAND_PREFIX = "rescind resume "
"""Starts a command that the finding about an unfinished saga names only if its workflow can be reset."""

LAST_ERROR_PREFIX = "; last error: "
"""Precedes an error that a finding quotes, which ends the finding. A redacted alert is cut here."""

WAIT_SUFFIX = " s (max_provider_delay)"
"""Ends the error of any attempt that waits for a late request."""

RETRY_WAIT_PREFIX = "the call is not repeated yet, because "
OUTCOME_WAIT_PREFIX = "the outcome is not decided yet, because "
UNDO_WAIT_PREFIX = "the undo is not confirmed yet, because "
IN_FLIGHT_WAIT_PREFIX = "an earlier attempt has not reported and may be in flight for up to "
"""Each of these four starts the message of an attempt that only waits, which views therefore do not call an error."""

SCHEDULE_NOTE_PREFIX = "kept by Rescind's workers with "
"""Workers of every release compare the note of the sweeper's schedule to detect changed settings."""

# Read back from the ledger and from reports.

SWEEPER_NAME = "the sweeper"
"""The `who` of an automatic undo."""

CANCELLED_ERROR = "cancelled"
"""The error of a saga whose workflow was cancelled."""

REQUESTED_UNDO_PREFIX = "undone after the fact, "
"""Prefixes a report's error if the undo was requested rather than caused by a failure."""

ADVICE_PREFIX = ". To prevent this doubt, "
"""Starts the last sentence of the error of a step in doubt. It names options and error types, but no values."""

DOUBT_SEPARATOR = "; outcome unknown: "
"""Follows the call's own error in the ledger's note, so that a later lookup can replace only the rest."""

LAST_ATTEMPT_PREFIX = "the last with "
LOOKUP_FAILED_PREFIX = "lookup failed: "
FAILED_WITH_PREFIX = "it failed with "
"""A bulk retry finds an error's type after one of these three."""

# Written by the ledger's SQL functions, which have their own copies.

POSSIBLE_DUPLICATE_MESSAGE = (
    "an earlier attempt has an unknown outcome, so the step may have taken effect twice"
)
"""In a stored result or report without `has_possible_duplicate`, only this text shows a possible duplicate."""

KEEP_OWNER = "rescind keep"
"""The owner that the SQL function `keep` sets."""

LOST_BEFORE_IMAGE_MARK = "before-image lost"

# Hashed into an approval's digest. Other words would invalidate the approvals that are pending.

APPROVAL_REASON_FIELD = "needs approval because"
FORBIDDEN_REASON = "the operator policy forbids pre-approval of this tool"

FAILURE_REASON = "the step has failed past the saga's point of no return"
FAILURE_BEFORE_UNDO_REASON = "the step has failed, and the saga waits before it rolls back"
"""Added to a failed step's request, so that an approval of the step itself does not count."""

ALL_STEPS = "all of it"
NO_WAIVED_STEPS = "none"
MORE_CRITICAL_STEPS = "and {count} more"

# Parts of errors that a workflow may quote in a later request. If a replay gave other words, that request would need
# another approval. A plan quotes its step's error in `ReplanRequest.error`.

STEP_FAILED = "{step} failed: {error} ({outcome})"
STEP_NOT_BEGUN = "nothing of it was begun"
STEP_ABSENT = "it is proven to have done nothing"
STEP_APPLIED = "it has taken effect, and is undone"
STEP_IN_DOUBT = "nobody can tell whether it took effect"
STEP_UNSETTLED = "it is not known yet whether it took effect"
CHILD_ABSENT = "nothing of it is left"
CHILD_REMAINS = "something of it stands, or may stand, so this saga can't go on"
CHILD_ALREADY_RUNNING = "a workflow with the id {child_id} is running already"
PLAN_ARGUMENTS_REJECTED = "{step} was not begun, since {tool} does not take its arguments: {error}"

COMMIT_UNSETTLED = "the saga can't be committed: the outcome of {steps} is not known yet"
COMMIT_IN_DOUBT_ADVICE = (
    ". An operator must decide. To settle an interrupted call without one, declare a lookup or "
    "`undo_if_unsure`"
)
COMMIT_UNSETTLED_ADVICE = "; let the failure propagate out of the block to undo the other steps"
CONTINUE_PAST_PIVOT = "the saga is past its point of no return; commit it first"
REJECTED_PAST_PIVOT = (
    "{what} was rejected: the saga is past its point of no return, {pivot}; nothing was done. Only an operator can "
    "undo it now"
)
RELEASE_STEP_ADVICE = ". To release one step, call `saga.undo({step!r})` after `commit()`"
UNTRACKED_CALLS_LABEL = "Ran without an undo"
TRUNCATED_MESSAGE = "{start} ({count} more characters are left out)"
