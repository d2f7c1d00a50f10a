"""The SQL of the ledger calls that the models with a pivot make. Steps are known by their positions."""

import json

from tests.rescind.ledger.orders.database import FAR_FUTURE_SECONDS

WITHDRAW, DEPOSIT = 1, 2
BILLS = (3, 4)
"""The step, and the new one that calls it again. That one always succeeds, which keeps the search small."""


class Calls:
    """The calls about one saga."""

    def __init__(self, saga: str) -> None:
        self.saga = saga
        self.announce = self.about("declare_pivot", DEPOSIT, f"standing_keys_digest('{saga}')")
        self.seal = f"seal('{saga}', 0, standing_keys_digest('{saga}'))"
        self.stop = f"stop_saga('{saga}')"
        self.unwind = f"open_unwind('{saga}', 0, 10, '{{}}', '{{}}')"

    def key(self, step: int) -> str:
        return f"'{self.saga.partition('/')[2]}/step#{step}'"

    def about(self, function: str, step: int, *arguments: str, epoch: int = 0) -> str:
        return f"{function}('{self.saga}', {epoch}, {', '.join([self.key(step), *arguments])})"

    def begin(self, step: int, run: int = 1) -> str:
        # With these options, the ledger also checks for predecessors and for locks to release.
        options = json.dumps({"origin": {"run_id": f"run {run}"}, "isolation": {}, "min_version": 5})
        request = f"'request {min(step, BILLS[0])}', '{{}}', {FAR_FUTURE_SECONDS}, 'run {run}'"
        return self.about(
            "begin_step", step, f"'{{{step}}}', 'tool', 1, 'never', {request}, null, '{options}'"
        )

    def finish(self, step: int, outcome: str, attempt: int = 1) -> str:
        result = "'1', true" if outcome == "applied" else "null, true"
        options = json.dumps({"facts": {"is_keyless": True}} if step == WITHDRAW else {})
        report = f"{attempt}, '{outcome}', {result}, false, 0, null, '{options}'"
        return f"finish('{self.saga}', {self.key(step)}, '{{{step}}}', {report})"

    def apply(self, step: int) -> list[str]:
        return [self.begin(step), self.finish(step, "applied")]

    def fence(self, step: int, epoch: int = 0) -> str:
        return self.about("fence", step, f"'{{{step}}}', '{{}}'", epoch=epoch)

    def settle(self, step: int, verdict: str, epoch: int = 0, **options: object) -> str:
        result = "'1'" if verdict == "applied" else "null"
        settle = self.about(
            "settle", step, f"'{verdict}', {result}, null, '{json.dumps(options)}'", epoch=epoch
        )
        return f"{settle} from {self.fence(step, epoch)}"

    def resolve(self, step: int, verdict: str, epoch: int = 0) -> str:
        result = "'1'" if verdict == "confirm" else "null"
        decision = f"'{verdict}', 'anna', 'why', {result}, null, null, '{{}}', '{{}}'"
        return self.about("resolve", step, decision, epoch=epoch)

    def undo(self, step: int, epoch: int, *, whole: bool, options: str = "{}") -> str:
        return self.about("undo_begin", step, f"'{{{step}}}', 0, {whole}, '{options}'", epoch=epoch)

    def finish_undo(self, step: int) -> str:
        return f"""undo_finish('{self.saga}', {self.key(step)}, 1, 'undone', '{{"grade": "exact"}}', null)"""

    def claim(self, **options: str) -> str:
        return f"claim('{self.saga}', 0, 'undo', 'unfinished', 'why', '{{}}', null, '{json.dumps(options)}')"

    def ask(self, step: int, run: int) -> str:
        request = f"'run {run}', 'again', 1, {FAR_FUTURE_SECONDS}, '{{}}', '{{\"failed_at\": [{step}]}}'"
        return self.about("ask", step, request)

    def decide(self, step: int, verdict: str, run: int) -> str:
        decision = f"'again', '{verdict}', 'anna', 'why', 'decision {run}', '{{\"who\": \"anna\"}}'"
        return self.about("decide", step, decision)
