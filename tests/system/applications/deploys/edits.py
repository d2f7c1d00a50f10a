"""The edits, under the first column of their row in the guide's table."""

from tests.system.applications.deploys.cells import REMOTE, Changes, Edit, list_cells


def define(source: str) -> Changes:
    """Add code before the declarations."""
    return [("\nCHARGE = ", f"\n{source}\nCHARGE = ")]


def both(options: str) -> Changes:
    """Set options of both steps."""
    return define(f"BOTH.update({options})")


def charge(options: str) -> Changes:
    return [("undo_retries=", f"{options}, undo_retries=")]


def saga(options: str) -> Changes:
    return [("self.saga = ", f"options.update({options})\n        self.saga = ")]


def limits(options: str) -> Changes:
    return [("Limits()", f"Limits({options})")]


def charge_fee(condition: str) -> Changes:
    return [("self.payment = ", f"if {condition}: await self.pay(charge, 1)\n        self.payment = ")]


def after_charge(statement: str) -> Changes:
    return [
        ("(charge, 100)", f"(charge, 100)\n        {statement}"),
        ("import CHARGE", "import refund, CHARGE"),
    ]


def switch(name: str, change, old: str, new: str, states: str) -> Edit:
    """Return the edit of one value, whose safe form chooses between both with a patch."""
    return Edit(name, change(old), change(new), states, safe=change(f"({new} if {PATCHED} else {old})"))


def switch_option(name: str, option: str, old: str, new: str, states: str) -> Edit:
    return switch(name, lambda value: saga(f"{option}={value}"), old, new, states)


def second_step(step: str, options: str) -> Changes:
    """Declare a step again under a new name, and call that behind a patch."""
    source = f"""
@ACTIVITIES.define
async def second(order: str, amount: int, details: Details) -> Payment:
    return await {step}(order, amount, details)
rescind.undoable(second, {options}, **complete(BOTH))"""
    return [
        *define(source),
        ("import CHARGE", "import second, CHARGE"),
        ("self.saga, step,", f"self.saga, second if step is {step} and {PATCHED} else step,"),
    ]


def keep_name(function: str, name: str) -> Changes:
    return [("Activities(", f"Activities(names={{{function!r}: {name!r}}}, ")]


def vary(states: str, *variants: str) -> str:
    return " ".join(f"{state}:{variant}" for variant in variants for state in states.split())


PATCHED = "workflow.patched('edit')"
MAIN = "sleeping retrying approval pivot unfinished stuck committed"
DECISIONS = "approval unwanted approved pivot unfinished"
SIDE_BY_SIDE = ("mixed", "old_workflows", "old_activities")

NO_LOOKUP = both("lookup=None")
AS_KIND = [
    (
        "tries=1), **complete(BOTH)",
        "tries=1), writes=rescind.Create(lookup=find_by_key), **BOTH | {'lookup': None}",
    )
]
NO_UNDO_KEY = [("payment.id, key=idempotency_key()", "payment.id, key=None")]
NO_KEY = [("details.text, key=", "details.text, key=None))  # ")]
KEYLESS_CALL = [*NO_KEY, *both("lookup=None, idempotent=False")]
KEYLESS = [*KEYLESS_CALL, *NO_UNDO_KEY]
BY_ORDER = [*KEYLESS, *both("lookup=find_by_order")]
AUTHORITATIVE = charge("authoritative_lookup=True")
FIELD = [("    text: str\n", "    text: str\n    language: str = 'en'\n")]
UNLIMITED = [("attempts = 1", "attempts = 0")]
RETRIED = both("retries=rescind.Retries(tries=100, first_wait=timedelta(seconds=10))")
RESULT_FIELD = [("    id: str\n", "    id: str\n    fee: int = 0\n")]
PARAMETER = [("details: Details)", "details: Details, currency: str = 'EUR')"), ("(text)]", "(text), 'EUR']")]
UNUSED_PARAMETER = PARAMETER[:1]
IGNORED_EXTRAS = [("rescind.Request", "rescind.Request, extra='ignore'")]
RENAMED_FIELD = [("    text: str\n", "    note: str\n"), ("details.text", "details.note")]
REQUIRED_FIELD = [
    ("    text: str\n", "    text: str\n    note: str\n"),
    ("Details(text)", "Details(text, '')"),
]
UPGRADE = define("""
def upgrade(version, stored):
    stored["request"]["details"]["note"] = stored["request"]["details"]["text"]
    return stored
BOTH.update(version=2, upgrade=upgrade)""")
IN_CENTS = [
    ("book(order, amount,", "book(order, amount // 100,"),
    ("self.id, amount,", "self.id, amount * 100,"),
]
SECOND_IN_CENTS = [
    *second_step("charge", "undo=refund"),
    ("await charge(order, amount,", "await charge(order, amount // 100,"),
    ("self.id, amount,", f"self.id, amount * 100 if step is charge and {PATCHED} else amount,"),
]
REQUIRED_RESULT = [("    id: str\n", "    fee: int\n    id: str\n"), ("Payment(", "Payment(0, ")]
RENAMED_UNDO = [("refund", "repay")]
RENAMED_STEP = [("def charge(", "def debit("), *define("charge = debit")]
RECALL = define("""
@ACTIVITIES.define
async def recall(order: str, payment: Payment) -> None:
    await refund(order, payment)""")
REVERSIBLE_PAYOUT = [*RECALL, ("payout, undo=None", "payout, undo=recall")]
SECOND_IS_REMOTE = [
    (
        "undoable(second, undo=refund, **complete(BOTH)",
        "undoable_remote(second, undo=refund, creates=True, idempotent=True, undo_idempotent=False",
    )
]
UNDECLARED = [("CHARGE = ", "CHARGE = None  # ")]
LOCKS = "[f'orders/{self.id}']"
LOCKED_ONCE = saga(f"locks={LOCKS}, once=True, on_failure=[notify]")
PLAIN_COMMIT = [("final=True", "")]
KEYED_BRANCH = [
    *NO_UNDO_KEY,
    (
        "await reverse(",
        "if order == 'card': await reverse(order, payment.id, key=idempotency_key())\n"
        "    else: await reverse(",
    ),
]
GET_OR_CREATE = [
    ("Payment(await book(", "Payment(await find_payment(order, total=str(amount)) or await book(")
]
TWO_LOOKUPS = define("""
async def find_either(order: str, amount: int, details: Details) -> Payment | None:
    return await (find_by_key if amount == 5 else find_by_order)(order, amount, details)
BOTH.update(lookup=find_either)""")
PARTIAL = [
    ("found and Payment(found)", "found and rescind.Applied(result=Payment(found), partial=amount < 0)")
]
STATE = [*NO_LOOKUP, *charge("state=find_by_order, acts_on=('orders/{order}/{amount}',)")]
RESTORES = [
    *STATE,
    *both("creates=False"),
    *charge("restores='old'"),
    ("payment: Payment)", "payment: Payment, old: Payment | None = None)"),
]
OWN_REFUND = (
    "workflow.execute_activity(refund, args=[self.id, self.payment], start_to_close_timeout=timedelta(1))"
)


def wrap_commission(manager: str) -> Changes:
    return [
        ("self.commission =", f"async with {manager}:"),
        ("import suppress", "import nullcontext, suppress"),
    ]


def commit_early(condition: str) -> Changes:
    return [
        (
            "await self.commit()\n            await self.sleep()",
            f"for step in [self.sleep, self.commit][:: -1 if {condition} else 1]: await step()",
        )
    ]


NO_EDIT = "No edit"
EDITS = {
    NO_EDIT: [
        Edit(
            "none",
            [],
            [],
            f"{MAIN} rejected failed_resume recovered approved approved_early paid after_commit loop agent",
        ),
        Edit("none", [], [], vary("approval pivot recovered", "tool", "remote")),
        Edit(
            "none_keyless",
            KEYLESS,
            KEYLESS,
            "stuck retried_refund limited_refund doubt doubt_undo doubt_pivot doubt_loop",
        ),
        Edit("none_locked", LOCKED_ONCE, LOCKED_ONCE, "sleeping approval pivot unfinished stuck loop"),
    ],
    "Change an argument, a default or a parameter, but not its unit or meaning": [
        Edit(
            "value",
            [],
            [("thnaks", "thanks")],
            f"{MAIN} approved unwanted rejected_later failed_resume typo rejected_typo "
            f"{vary('approval typo rejected_typo', 'tool', 'remote')} "
            f"{vary('approval unwanted pivot', 'mixed', 'revert')} rejected:revert approved:revert",
        ),
        Edit("pivot_value", NO_LOOKUP, [*NO_LOOKUP, ("thnaks", "thanks")], "interrupted:revert"),
        Edit("default", FIELD, [*FIELD, ("'en'", "'de'")], "approval committed"),
        Edit("add_parameter", [], PARAMETER, "sleeping retrying pivot committed pivot:old_workflows"),
        Edit("remove_parameter", PARAMETER, [], "sleeping unfinished committed"),
        Edit("rename_order", [], [("order", "number")], "sleeping committed"),
        Edit("rename_parameter", [], [("amount", "cents")], f"{MAIN} approved"),
    ],
    "Add an optional field, or remove a field": [
        Edit(
            "add_field",
            [],
            FIELD,
            f"{MAIN} approved rejected unwanted {vary(f'{DECISIONS} sleeping', 'tool', 'remote')} "
            f"{vary('sleeping approval pivot', *SIDE_BY_SIDE)} sleeping:revert approved_early:tool",
        ),
        Edit("remove_field", FIELD, [], "sleeping retrying pivot committed committed:tool"),
        Edit("add_result_field", [], RESULT_FIELD, "sleeping pivot committed sleeping:tool"),
        Edit("remove_result_field", RESULT_FIELD, [], "sleeping unfinished committed sleeping:tool"),
    ],
    "Change timeouts, retries, `risk`, a description or the name of an `undo`": [
        Edit(
            "timeouts",
            [],
            [
                ("minutes=1", "minutes=2"),
                *UNLIMITED,
                *charge("undo_timeout=timedelta(seconds=90)"),
            ],
            "sleeping retrying approval pivot",
        ),
        Edit("raise_risk", [], [("Risk.HIGH", "Risk.CRITICAL")], "approval approved pivot"),
        Edit("docstring", [], [("Charge the card", "Take the payment")], "agent approval:tool"),
        Edit("rename_undo", [], RENAMED_UNDO, "sleeping stuck committed refunded_loop"),
    ],
    "Replace options with [the kind that stands for them](api.md#undoable)": [
        Edit("as_kind", [], AS_KIND, "sleeping retrying stuck committed"),
    ],
    "Add or remove a lookup": [
        Edit(
            "add_lookup",
            NO_LOOKUP,
            [],
            "sleeping retrying pivot stuck committed doubt doubt_pivot doubt_loop doubt_pivot:revert "
            f"{vary('sleeping doubt_pivot doubt_loop', 'tool', 'remote')} {vary('doubt_pivot', *SIDE_BY_SIDE)}",
        ),
        Edit(
            "remove_lookup",
            [],
            NO_LOOKUP,
            f"sleeping recovered {vary('recovered', 'tool', 'remote', 'mixed')}",
        ),
        Edit("add_order_lookup", KEYLESS, BY_ORDER, "sleeping committed doubt sleeping:remote"),
        Edit("add_partial", [], PARTIAL, "recovered committed"),
    ],
    "Declare a step, or what its provider does": [
        Edit("declare", UNDECLARED, [], "retrying approval unfinished loop"),
        Edit("add_rejected", both("rejected=[]"), [], "sleeping pivot loop loop:remote"),
        Edit("add_non_retryable", both("rejected=[]"), both("rejected=rescind.NON_RETRYABLE"), "loop"),
        Edit("add_refused", both("refused=[]"), [], "limited_refund"),
        Edit("add_classifier", [], both("classify_error=lambda error: None"), "recovered"),
        Edit(
            "add_idempotent",
            both("idempotent=False"),
            [],
            "sleeping retrying stuck recovered:tool recovered:remote",
        ),
        Edit("remove_idempotent", [], both("idempotent=False"), "retrying recovered"),
        Edit("add_remainder", [], charge("undoes_remainder=True"), "sleeping stuck committed"),
        Edit("trust_lookup", [], AUTHORITATIVE, "sleeping stuck"),
        Edit(
            "add_by_key",
            both("lookup_by_key=False, **new_keywords(creates=True)"),
            both("lookup_by_key=True"),
            "sleeping recovered",
        ),
        Edit("add_delay", [], both("max_provider_delay=timedelta(seconds=1)"), "recovered refunded_loop"),
        Edit(
            "add_verify", [], charge("verify_within=timedelta(minutes=2)"), "refunded_loop refunded_loop:tool"
        ),
        Edit("add_system", [], both("system=lambda _: 'bank'"), "sleeping committed"),
        Edit(
            "add_failed_if",
            [],
            charge("failed_if=lambda paid: not paid, undo_failed_if=bool"),
            "sleeping sleeping:remote",
        ),
        Edit(
            "add_undo_args", [], charge("undo_args=lambda args, paid: [args.order, paid]"), "sleeping stuck"
        ),
        Edit(
            "add_if_unsure",
            NO_LOOKUP,
            [*NO_LOOKUP, *charge("undo_if_unsure=True"), ("payment: Payment", "payment: Payment | None")],
            "sleeping doubt_loop",
        ),
        Edit("add_state", NO_LOOKUP, STATE, "sleeping committed"),
        Edit("no_conflicts", [], charge("detect_conflicts=False"), "sleeping stuck"),
        Edit(
            "add_step_lock",
            [],
            charge("acts_on=('orders/{order}',), lock=True, effect_id=lambda _, paid: paid.id"),
            "sleeping retrying committed sleeping:tool sleeping:remote",
        ),
        Edit("add_quick", [], charge("quick=True"), "sleeping:tool"),
    ],
    "Add `ask_before_undo`": [
        Edit("add_asking", [], saga("ask_before_undo=timedelta(seconds=1)"), "sleeping approval"),
    ],
    "Add `pivot`, `locks`, `parallel_undo`, `reference` or `read_only_calls`, or make a commit final": [
        Edit("add_pivot", [], saga("pivot=payout"), "sleeping approval paid loop"),
        Edit("add_locks", [], saga(f"locks={LOCKS}"), "sleeping approval unfinished loop"),
        Edit("add_parallel", [], saga("parallel_undo=True"), "after_savepoint"),
        Edit("add_reference", [], saga("reference=self.id"), "approval pivot loop"),
        Edit("add_read_only", [], saga("read_only_calls=[notify]"), "notified"),
        Edit("add_final", PLAIN_COMMIT, [], "approval after_commit"),
        Edit("add_not_final", PLAIN_COMMIT, [("final=True", "final=False")], "after_commit"),
        Edit(
            "waits",
            [],
            saga("approval_within=timedelta(days=3), lock_timeout=timedelta(hours=1)"),
            "approval pivot",
        ),
    ],
    "Give an agent more tools or higher limits": [
        Edit("add_tool", [("[CHARGE, PAYOUT]", "[CHARGE]")], [], "agent"),
        Edit("raise_limits", [], limits("calls=200, max_output_bytes=9000, keep=[CHARGE]"), "agent"),
    ],
    "Change the unit or meaning of a value, such as euros to cents": [
        Edit("unit", [], IN_CENTS, "retrying", safe=SECOND_IN_CENTS),
    ],
    "Begin to send or search by idempotency keys": [
        Edit(
            "add_keys",
            KEYLESS,
            [],
            "sleeping committed stuck failed_refund limited_refund doubt doubt_undo doubt_pivot "
            f"{vary('sleeping', *SIDE_BY_SIDE)}",
        ),
        Edit("add_call_key", KEYLESS_CALL, [], vary("limited_refund doubt", "tool", "remote")),
        Edit("by_key_instead", BY_ORDER, [], "stuck committed limited_refund"),
        Edit("authoritative", KEYLESS, AUTHORITATIVE, "sleeping stuck committed"),
        Edit("authoritative", KEYLESS_CALL, AUTHORITATIVE, "committed:tool committed:remote"),
        Edit("add_undo_key", NO_UNDO_KEY, [], "sleeping stuck lost_refund"),
        Edit("keyed_branch", NO_UNDO_KEY, KEYED_BRANCH, "lost_refund"),
        Edit(
            "keyed_lookup_branch",
            [*GET_OR_CREATE, *both("lookup=find_by_order")],
            [*GET_OR_CREATE, *TWO_LOOKUPS],
            "existing",
        ),
    ],
    "Make a step an `Overwrite`": [Edit("add_restores", NO_LOOKUP, RESTORES, "sleeping committed")],
    "Rename a request's field, add a required one, or narrow a type": [
        Edit("rename_field", [], RENAMED_FIELD, "sleeping committed", safe=[*RENAMED_FIELD, *UPGRADE]),
        Edit("require_field", [], REQUIRED_FIELD, "committed", safe=[*REQUIRED_FIELD, *UPGRADE]),
    ],
    "Send a parameter or a `Tool`'s field to a worker that lacks it": [
        Edit("unknown_field", [*FIELD, *RETRIED], RETRIED, "retrying:tool", safe=[*RETRIED, *IGNORED_EXTRAS]),
        Edit("old_parameter", PARAMETER, [], "retrying", safe=UNUSED_PARAMETER),
        Edit(
            "new_parameter",
            UNLIMITED,
            [*UNLIMITED, *PARAMETER],
            "after_savepoint:old_activities",
            safe=UNUSED_PARAMETER,
        ),
    ],
    "Require a field that an activity's scheduled call lacks": [
        Edit("missing_field", [], [*REQUIRED_FIELD, *UPGRADE], "retrying", safe=FIELD),
    ],
    "Add a required field to a result": [
        Edit("require_result", [], REQUIRED_RESULT, "sleeping committed", safe=RESULT_FIELD),
    ],
    "Rename a step, or a `Tool`'s compensation": [
        Edit(
            "rename_compensate",
            [],
            RENAMED_UNDO,
            "refunded_loop:tool",
            safe=[*RENAMED_UNDO, *keep_name("repay", "refund")],
        ),
        Edit(
            "rename_step",
            [],
            RENAMED_STEP,
            "committed",
            safe=[*RENAMED_STEP, *charge("name=f'activity.charge_{__package__}'")],
        ),
        Edit(
            "rename_call", [], RENAMED_STEP, "sleeping", safe=[*RENAMED_STEP, *keep_name("debit", "charge")]
        ),
    ],
    "Remove a declaration": [
        Edit("undeclare", [], UNDECLARED, "paid committed", safe=charge("retired=True")),
    ],
    "Change to or from `undo=None` or `undoable_remote`": [
        Edit(
            "add_undo",
            [],
            REVERSIBLE_PAYOUT,
            "approval approved paid pivot",
            safe=[*RECALL, *second_step("payout", "undo=recall")],
        ),
        Edit(
            "remove_undo",
            REVERSIBLE_PAYOUT,
            [],
            "paid pivot",
            safe=[*REVERSIBLE_PAYOUT, *second_step("payout", "undo=None, risk=rescind.Risk.HIGH")],
        ),
        Edit(
            "make_remote",
            REMOTE[-1:],
            REMOTE,
            "sleeping",
            safe=[*REMOTE[-1:], *second_step("charge", "undo=refund"), *SECOND_IS_REMOTE],
        ),
    ],
    "Make any other change to `Saga`'s options": [
        Edit(
            "add_once",
            [],
            saga("once=True"),
            "sleeping approval unfinished loop",
            safe=saga(f"once={PATCHED}"),
        ),
        switch_option("add_key", "key", "None", "'order'", "sleeping approval"),
        switch_option("add_approved", "approved", "[]", "[payout]", "sleeping approval approved"),
        switch_option("add_approved_name", "approved", "[]", "[PAYOUT.name]", "approval approved"),
        switch_option("remove_approved", "approved", "[payout]", "[]", "paid pivot unfinished"),
        switch_option("add_on_failure", "on_failure", "[]", "[notify]", "sleeping loop"),
        switch_option("add_undoable_only", "undoable_only", "False", "True", "notified"),
        switch_option("remove_locks", "locks", LOCKS, "[]", "sleeping"),
        switch_option("remove_pivot", "pivot", "payout", "None", "pivot"),
        switch_option("remove_parallel", "parallel_undo", "True", "False", "after_savepoint"),
    ],
    "Remove an agent's tool, lower its limits, or add `defer`": [
        Edit("remove_unused_tool", [], [("[CHARGE, PAYOUT]", "[CHARGE]")], "agent"),
        switch("remove_tool", lambda tools: [("[CHARGE, PAYOUT]", tools)], "[CHARGE]", "[PAYOUT]", "agent"),
        switch("lower_limits", lambda calls: limits(f"calls={calls}"), "100", "1", "agent"),
        switch("add_defer", lambda tools: limits(f"defer={tools}"), "[]", "[CHARGE]", "agent"),
    ],
    "Add, remove or move a step, savepoint, undo or commit": [
        switch(
            "insert_step", charge_fee, "False", "True", "sleeping retrying:safe approval pivot unfinished"
        ),
        switch("remove_step", charge_fee, "True", "False", "sleeping pivot unfinished"),
        switch("add_savepoint", wrap_commission, "nullcontext()", "self.saga.savepoint()", "pivot"),
        switch("move_commit", commit_early, "True", "False", "after_commit"),
        switch(
            "use_undo",
            lambda call: after_charge(f"await {call}"),
            OWN_REFUND,
            "self.saga.undo(f'charge_{__package__}#1')",
            "sleeping",
        ),
    ],
}

CELLS = [cell for row, edits in EDITS.items() for edit in edits for cell in list_cells(row, edit)]
