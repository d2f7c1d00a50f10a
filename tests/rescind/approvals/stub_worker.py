"""Runs the approval activities in Temporal's `ActivityEnvironment`, with a ledger whose answers a test sets."""

from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace

from temporalio.service import RPCError, RPCStatusCode
from temporalio.testing import ActivityEnvironment

from rescind import Catalogue
from rescind._core.approvals._payloads import RecordDecisionInput, RequestApprovalInput
from rescind._core.identity._policy import OperatorPolicy
from rescind._core.identity._verifier import ProofVerifier
from rescind._core.ledger._digests import KeyedDigests
from rescind._core.ledger._results import (
    EffectAddress,
    GateAnswer,
    OpenGate,
)
from rescind._core.protocol._states import GateState
from rescind._core.worker.internal import _approvals
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._temporal_compat import get_activity_name

NOW = datetime(2030, 1, 1, tzinfo=UTC)
SAGA, KEY = "ns/order/first", "order/first/mail#1"
ADDRESS = EffectAddress(SAGA, 3, KEY, (1,))
STEP = {"saga": "order/first", "epoch": 3, "step": "mail#1", "seq": (1,), "tool": "shop.mail"}
POLICY = OperatorPolicy(
    people={"anna": {"groups": ["office"]}, "ben": {"groups": ["bank"]}},
    rules=[
        {"tools": "shop.mail", "groups": ["office"]},
        {"tools": "shop.pay", "groups": ["bank"]},
        {"tools": "toy.shout"},
        {"tools": "toy.*", "pre_approval": False},
    ],
)


def request(text, seconds=60, **fields):
    return RequestApprovalInput(**STEP, request={"text": text}, people=2, seconds=seconds, **fields)


OLD, NEW = request("old"), request("new", has_changed=True)


def answer(state="waiting", given=(), refused=None):
    return GateAnswer(GateState(state), 2, given, refused, 60)


class StubLedger:
    """Records the requests and votes for one step, and gives the answers that a test has set."""

    def __init__(self):
        self.requests, self.votes, self.proofs, self.steps, self.outlines = [], [], {}, {}, {}
        self.request_answer, self.vote_answer = answer(), answer("granted")
        self.is_pending, self.namespace_with_policy = True, ""
        self._encryption = SimpleNamespace(is_enabled=False, digest_key=None)
        self.digests = KeyedDigests(self)

    async def _call_function(self, _decoder, _name, key):
        return {
            "request": None,
            "approval": self.requests[-1]["digest"] if self.requests and key == KEY else None,
        }

    async def ask(self, at, **fields):
        self.requests.append(fields)
        return self._reply(at, self.request_answer)

    async def look_at_gate(self, at):
        return self._reply(at, self.request_answer)

    async def decide(self, at, **fields):
        self.votes.append(fields)
        return self._reply(at, self.vote_answer)

    def _reply(self, at, reply):
        assert at == ADDRESS
        if isinstance(reply, Exception):
            raise reply
        return reply

    async def gates(self, prefix, limit=100):
        """The step's request follows more than a page of others."""
        shown, stored = self.requests[-1]["shown"], self.requests[-1]["digest"]
        own = OpenGate(SAGA, KEY, shown.get("digest", stored), shown, 2, NOW, NOW, ())
        others = [replace(own, key=f"{KEY}0", digest="other")] * 500
        return [*others, *[own] * self.is_pending][:limit] if prefix == SAGA else []

    async def fetch_step(self, at):
        return self.steps.get(at)

    async def outline(self, saga):
        return self.outlines.get(saga)

    async def find_proof(self, saga, proof_id):
        return self.proofs.get((saga, proof_id))

    async def requires_proof(self, namespace_id):
        return namespace_id == self.namespace_with_policy


class Worker:
    """Runs the activities, and is their Temporal client. `announced` has the requests that approvers were told of."""

    def __init__(self):
        self.ledger, self.announced, self.attribute = StubLedger(), [], "RescindState"
        self.runtime = WorkerRuntime(Catalogue([]), "", connections=1, threads=1)
        self.runtime._resources.ledger, self.runtime._resources.namespace_id = self.ledger, "ns"

    def enforce_policy(self):
        """A login's token is just the operator's name."""

        async def verify(token, **_):
            return POLICY.find_operator(token)

        self.runtime.proof_verifier = ProofVerifier(POLICY)
        self.runtime.proof_verifier._logins = SimpleNamespace(verify=verify)

    async def count_workflows(self, query, **_):
        if not query.startswith(self.attribute):
            raise RPCError("not registered", RPCStatusCode.INVALID_ARGUMENT, b"")

    async def announce(self, params):
        self.announced.append(params)

    async def run(self, name, params):
        activities = _approvals.create_approval_activities(self.runtime, self.announce)
        [function] = [each for each in activities if get_activity_name(each) == f"rescind.{name}"]
        environment = ActivityEnvironment(client=self)
        environment.info = replace(
            environment.info, workflow_id="order", workflow_run_id="reset", scheduled_time=NOW
        )
        return await environment.run(function, params)

    async def given(self, pending):
        await self.run("ask_for_approval", pending)
        self.announced.clear()

    async def decide(self, verdict="approve", seen=OLD, **fields):
        fields = {**STEP, "who": "cleo", "note": "seen", "word": "update", **fields}
        return await self.run(
            "take_approval", RecordDecisionInput(verdict=verdict, digest=seen.digest, **fields)
        )
