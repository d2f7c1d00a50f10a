"""When a result that was given in Temporal may count. `rules/completions.txt` follows such a step to its end."""

from types import SimpleNamespace

import pytest

from rescind import Unknown
from rescind._core.adapters._lookup import Baseline, dump_baseline
from rescind._core.ledger._step_row import Fenced
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._payloads import SettleInput
from rescind._core.protocol._states import RecordState
from rescind._core.worker.lookup._completions import can_confirm, names_own_effect, read_completion
from rescind._core.worker.lookup._lookup import Sighting
from tests.rescind.worker.provider import declare


@pytest.mark.parametrize(
    ("verifier", "namespace", "payment"),
    [
        pytest.param(None, "open", "p9", id="no policy"),
        pytest.param(object(), "open", None, id="this worker's policy"),
        pytest.param(None, "verified", None, id="another worker's policy"),
    ],
)
async def test_completion_counts_only_if_no_worker_has_an_operator_policy(verifier, namespace, payment):
    async def requires_proof(namespace_id):
        return namespace_id == "verified"

    tool, ledger = declare("tool"), SimpleNamespace(requires_proof=requires_proof)
    runtime = SimpleNamespace(proof_verifier=verifier, ledger=ledger, namespace_id=namespace)
    step = SettleInput(
        saga="order/run", epoch=0, step="pay#1", seq=(1,), tool=tool.name, completion='{"value": "p9"}'
    )

    result = await read_completion(tool, runtime, step)

    assert (result and result.value) == payment


@pytest.mark.parametrize("finding", [Finding.FAILED, Finding.INCONCLUSIVE])
@pytest.mark.parametrize(
    ("baseline", "counts"),
    [
        pytest.param(None, True, id="no baseline"),
        pytest.param(Baseline(lookup="absent"), True, id="nothing before"),
        pytest.param(Baseline(lookup="found", digest="membership"), False, id="earlier effect"),
    ],
)
def test_completion_replaces_a_lookups_answer_unless_an_effect_preceded_the_call(finding, baseline, counts):
    before = baseline and dump_baseline(baseline)
    fenced = Fenced(state=RecordState.INTENDED, result=None, request={}, before=before, wait=0, unproven=(1,))

    assert can_confirm("p9", Sighting(finding, Unknown(why="closed")), fenced) is counts


@pytest.mark.parametrize(
    ("completion", "result", "is_named"),
    [
        ('"parcel-9"', {"value": "parcel-9", "changed": True}, True),
        ('{"id": 9}', {"value": {"id": 9}}, True),
        ('{"parcel": "parcel-9"}', {"parcel": "parcel-9", "note": None, "changed": True}, True),
        ('"parcel-9"', {"value": "parcel-1"}, False),
        ('{"status": "sent"}', {"parcel": "parcel-1", "status": "sent"}, False),
        ("null", {"value": None}, False),
        ("true", {"value": True}, False),
        ("{}", {"changed": True}, False),
        ('"order-17"', {"value": "order-17"}, False),
        ("50", {"value": 50}, False),
        ("no JSON", {"value": "no JSON"}, False),
    ],
)
def test_equal_result_names_the_effect_only_by_a_value_of_the_provider(completion, result, is_named):
    assert names_own_effect(completion, {"order": "order-17", "amount": 50}, result) is is_named
