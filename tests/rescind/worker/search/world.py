"""Everything outside Rescind: the provider, the application's decisions, the passing of time, and the operator."""

import math
from typing import Any, NamedTuple

from tests.rescind.worker.search.declarations import Declaration, Shape
from tests.rescind.worker.search.provider import FAULTS, Answer, Payment, Provider
from tests.rescind.worker.search.script import Script

_MAX_ALERTS = 12


class Question(NamedTuple):
    """The call of a method of `World`, or of the provider's activities, at a second of the life."""

    time: float
    method: str
    arguments: tuple[Any, ...] = ()


class World:
    """Answers the questions of one life, and keeps what the judge needs. `life.py` describes the attributes."""

    def __init__(self, declaration: Declaration, shape: Shape, script: Script) -> None:
        self.declaration, self.shape, self.script = declaration, shape, script
        self.provider = Provider(declaration, shape, script)
        self.events: list[str] = []
        self.alerts: list[str] = []
        self.result = "unfinished"
        self._earlier: Payment | None = None
        self._returned: str | None = None
        self._tried: set[tuple[str, str, int]] = set()

    def answer(self, question: Question) -> Any:
        self.provider.advance_to(question.time)
        if question.method not in ("call", "undo", "find", "read_plan"):
            return getattr(self, question.method)(*question.arguments)
        answer = getattr(self.provider, question.method)(*question.arguments)
        is_missing = question.method == "find" and answer == Answer("ok")
        self.events.append(f"{question.method}:{'nothing' if is_missing else answer.kind}")
        return answer

    @property
    def _own_payments(self) -> list[Payment]:
        return [payment for payment in self.provider.payments if payment is not self._earlier]

    @property
    def _unrefunded(self) -> list[Payment]:
        return [payment for payment in self._own_payments if not payment.refunds]

    # The application and the passing of time

    def start(self) -> str | None:
        """Return `manual` if the step will be declined past a pivot, and an operator will do its work."""
        declaration = self.declaration
        # A compensation that goes by the order would be declared wrongly beside an effect that no lookup can record.
        can_exist = declaration.provider == "named" or declaration.undo != "unsure"
        # Only a listed decline lets a step fail without a lookup, and a setter's manual work has no old value.
        can_be_manual = "bare" not in declaration.traits and declaration.provider != "setter"
        choices = ["manual"] * can_be_manual + ["existed"] * can_exist
        choice = "manual" if "manual" in declaration.traits else self.script.disturb("start", *choices)
        if choice == "existed":
            self._earlier = self.provider.add_payment()
            return None
        if choice == "manual":
            self.provider.faults["create"] = FAULTS["decline"]
            self.script.is_paused = True
        return choice

    def choose_attempts(self) -> int:
        """Return the call's maximum number of attempts, where zero means no limit."""
        if "tool" in self.declaration.traits or not self.script.decide("attempts", "unlimited"):
            return 3
        self.provider.recovers_by_itself = True
        return 0

    def choose_ending(self, payment: str | None) -> str:
        """Take the step's result. Return `commit`, `rollback`, or `restore` for a rollback on a restored ledger."""
        self._returned = payment
        self.script.is_paused = self.provider.recovers_by_itself = False
        self.provider.mark_moment("step")
        self.events.append("step:ok" if payment else "step:failed")
        if payment is None:
            return "rollback"
        self.provider.end_outage()
        if self.script.decide("ending", "commit"):
            return "commit"
        self.pass_time("later")
        can_restore = "work:manual" not in self.events
        return "restore" if can_restore and self.script.disturb("ledger", "restored") else "rollback"

    def close_workflow(self, outcome: str) -> None:
        """Note whether the workflow's saga is `committed`, `undone` or `incomplete`."""
        self.result = outcome if self._returned else f"failed-{outcome}"

    def pass_time(self, point: str) -> None:
        """Let the provider forget its keys, a reservation expire, or support refund the payment or change the plan."""
        traits = self.declaration.traits
        can_forget = self.provider.has_keys() and "authoritative" not in traits and "tool" not in traits
        choose = self.script.decide if "days" in traits else self.script.disturb
        if can_forget and ("forgets" in traits or choose(f"{point}-keys", "forgotten")):
            self.events.append("keys:forgotten")
            self.provider.forget_keys()
        # Reservations expire every day, so that is no disturbance.
        if "expires" in traits and self._unrefunded and self.script.decide(f"{point}-reservation", "expires"):
            for payment in self._unrefunded:
                payment.has_expired = True
            self.refund_manually("expiry")
        if self._unrefunded and self.script.disturb(f"{point}-support", "refunds"):
            self.refund_manually("support")
        if self.declaration.provider == "setter" and self.script.disturb(f"{point}-plan", "changed"):
            self.refund_manually("outsider")
            self.provider.has_outside_plan = True

    # The operator, who sees the true books and picks any command that the alert offers for them

    def work_manually(self) -> str:
        self.events.append("work:manual")
        return self.provider.add_payment().id

    def refund_manually(self, who: str) -> None:
        self.events.append(f"refund:{who}")
        for payment in self._unrefunded:
            payment.is_active, payment.refunds = False, 1

    def receive_notice(self, cause: str) -> None:
        """Note an alert that waits for no decision. Those that lead up to manual work do not count."""
        if not self.script.is_paused and cause not in self.alerts:
            self.alerts.append(cause)

    def answer_alert(self, problem: str, is_retried: bool) -> tuple[str, str | None]:
        """End the outage, and return a command and the payment that it names.

        The operator can also `wait` for an automatic retry, or `leave` a step that they have already resolved. They
        try nothing twice, unless a new disturbance explains why it failed.
        """
        self.alerts.append(problem)
        self.events.append(f"alert:{problem}")
        assert self.provider.mark_moment("alert") <= _MAX_ALERTS, "no command closes the step"
        if problem == "disputed":
            return "leave", None
        self.provider.end_outage()
        self.pass_time("stuck")
        commands = [
            command
            for command in self._list_commands(problem, is_retried)
            if (command, problem, self.script.disturbances) not in self._tried
        ]
        usual, *others = commands or ["resolve"]
        # After `resolve`, the books are the operator's work, so it is not worth crossing with two disturbances.
        if self.script.disturbances > 1 and "resolve" in others:
            others.remove("resolve")
        command = self.script.decide(problem, *others) or usual
        self.script.is_calm |= command == "resolve"
        self._tried.add((command, problem, self.script.disturbances))
        self.events.append(f"operator:{command}")
        return command, self._unrefunded[-1].id if command == "confirm" else None

    def _list_commands(self, problem: str, is_retried: bool) -> list[str]:
        commands = ["wait"] if is_retried else []
        if problem == "in_doubt":
            return [*commands, "confirm" if self._unrefunded else "absent"]
        # These two alerts tell the operator to check with the provider first.
        if self._unrefunded or problem not in ("unrepeated", "final"):
            commands.append("retry")
        return [*commands, "resolve"]

    # The books

    def read_books(self) -> str:
        """Return `right`, `unfinished` or what is wrong, once every late request has arrived."""
        self.provider.advance_to(math.inf)
        if self.result == "unfinished":
            return "unfinished"
        if "refund:outsider" in self.events:
            return "right" if self.provider.has_outside_plan else "later change erased"
        if self._earlier and not self._earlier.is_active:
            return "earlier effect removed"
        if any(payment.refunds > 1 for payment in self._own_payments):
            return "refunded twice"
        active = [payment for payment in self._own_payments if payment.is_active]
        if self.result != "committed":
            if active:
                return "effect remains"
            return "refund missing" if self._unrefunded else "right"
        if self._earlier and self.declaration.provider in ("named", "setter"):
            active = [self._earlier]
        if [payment.id for payment in active] != [self._returned]:
            return "charged twice" if len(active) > 1 else "committed without its effect"
        return "right" if active[0].is_complete else "half committed"
