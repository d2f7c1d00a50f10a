"""Guesses from a function's bytecode whether it reads its idempotency key. Do not add guesses: add an option instead.

These functions run when a tool is built, before any run has shown the answer. They read only the function's own
instructions, so they miss a key that a helper or a nested function reads. No result is hashed, but some reach what a
step records of its key, as each function explains.

The opcodes differ between Python versions, so test an edit on each supported version.
`tests/rescind/adapters/test_detection.py` has the cases.
"""

from __future__ import annotations

import dis
import inspect
import itertools
from collections.abc import Callable, Sequence
from typing import Any

from rescind._core.adapters._activity_context import idempotency_key

_CALL_OPNAMES = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
"""`f(x)`, `f(x=1)` and `f(*args)`. Before Python 3.13, the second is a `CALL` too."""

_RETURN_OPNAMES = ("RETURN_VALUE", "RETURN_CONST")
"""`return x`, and in Python 3.12 and 3.13 `return None`."""


def refers_to_idempotency_key(function: Callable[..., Any]) -> bool:
    """Return whether a function's own code loads a global that is Rescind's `idempotency_key`, under any name.

    | Source | Instructions | Result |
    |---|---|---|
    | `idempotency_key()` | `LOAD_GLOBAL idempotency_key` | True |
    | `rescind.idempotency_key()` | `LOAD_GLOBAL rescind`, and an attribute | False |
    | Either of these under a decorator | Only the wrapper's are read | False |

    This is the first value of `AdaptedLookup.is_keyed` if `lookup_by_key` is omitted. After False, the lookup also runs
    before each call. After True that run is normally skipped, and the step stores the lookup's checksum as
    `guessed_lookup`. So True is the riskier answer, and this test is stricter than `may_call_idempotency_key`.
    """
    function = _get_plain_function(function)
    if not inspect.isfunction(function):
        return False
    return any(
        instruction.opname == "LOAD_GLOBAL"
        and function.__globals__.get(instruction.argval) is idempotency_key
        for instruction in dis.get_instructions(function)
    )


def may_call_idempotency_key(function: Callable[..., Any]) -> bool:
    """Like `refers_to_idempotency_key`, but also under a decorator, and as an attribute of a module.

    | Source | Instructions | Result |
    |---|---|---|
    | `rescind.idempotency_key()` | `LOAD_GLOBAL rescind`, then `LOAD_ATTR` or `LOAD_METHOD` | True |
    | `payment.idempotency_key` | `LOAD_FAST payment`, then `LOAD_ATTR` | False |

    The answer for a compensation is stored with each undo attempt, as the fact `undo_names_key`. If an attempt's
    outcome is unknown and the next one gets another answer, `protocol/_undo_facts.py` concludes that a deploy has added
    or removed the key. An edit that changes the answer for an unchanged function therefore looks like such a deploy.
    """
    function = getattr(function, "rescind_source", function)  # `undoable_tool` wraps the author's function
    function = inspect.unwrap(_get_plain_function(function))
    if refers_to_idempotency_key(function):
        return True
    if not inspect.isfunction(function):
        return False
    for owner, attribute in itertools.pairwise(dis.get_instructions(function)):
        if owner.opname != "LOAD_GLOBAL":
            continue
        module = function.__globals__.get(owner.argval)
        is_named_like_key = inspect.ismodule(module) and attribute.argval == "idempotency_key"
        if is_named_like_key and getattr(module, "idempotency_key", None) is idempotency_key:
            return True
    return False


def can_skip_key(function: Callable[..., Any]) -> bool:
    """Return whether a lookup's own code can return, or jump past its key, before it reads that key.

    | Source | Instructions before the key | Result |
    |---|---|---|
    | `return get(idempotency_key())` | No return and no jump | False |
    | `if voucher: return get(order)`, and then the key | `RETURN_VALUE` | True |
    | `get(idempotency_key() if card else order)` | A conditional jump to `order`, past the key | True |
    | `if voucher: log(order)`, and then the key | A conditional jump that lands before the key is read | False |
    | `await log(order)`, and then the key | The jumps of `await`, which also land before it | False |

    The answer is not stored. After True, `try_baseline` in `worker/_lookup.py` runs the lookup before the call although
    it is expected to search by key. A wrong True costs that one run. After a wrong False, the step has no baseline that
    could show an effect to be older than its call.
    """
    function = inspect.unwrap(_get_plain_function(function))
    if not inspect.isfunction(function):
        return False
    instructions = list(dis.get_instructions(function))
    key_offset = _find_key_offset(instructions)
    for instruction in instructions:
        if instruction.offset >= key_offset:
            break
        if instruction.opname in _RETURN_OPNAMES:
            return True
        is_jump = instruction.opcode in dis.hasjrel
        if is_jump and instruction.argval > key_offset:  # a jump's `argval` is the offset of its target
            return True
    return False


def _find_key_offset(instructions: Sequence[dis.Instruction]) -> int:
    """Return the offset of the first global or attribute that is called `idempotency_key`.

    Without one, a helper may read the key, so the last call stands in for it. Without a call, the offset is 0.
    """
    for instruction in instructions:
        if instruction.argval == "idempotency_key" and instruction.opcode in dis.hasname:
            return instruction.offset
    return max((each.offset for each in instructions if each.opname in _CALL_OPNAMES), default=0)


def _get_plain_function(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function of a bound method, and any other callable as it is."""
    return getattr(function, "__func__", function)
