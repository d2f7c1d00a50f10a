"""The chaos trial, and tests that it finds wrong sagas. The logs and the unusual orders are in each test's `tmp_path`.

RESCIND_CHAOS_SAGAS sets the sagas per seed, and RESCIND_SEED the first seed. RESCIND_SOAK=1 runs three seeds at full
size, and the hand-written saga on the same schedules.
"""

import os
import sys
from collections import Counter
from pathlib import Path

import pytest
from sqlalchemy import text

from tests.support.exemptions import count_exemptions
from tests.system.chaos.judge import Evidence, Verdict, has_needless_doubt, judge
from tests.system.chaos.providers import BUCKET, Address
from tests.system.chaos.schedule import (
    INTERRUPTIONS,
    LINK_FAULTS,
    ORDERS_PER_SECOND,
    Order,
    Schedule,
    draw_schedule,
    name_order,
)
from tests.system.chaos.trial import Trial, start_trial
from tests.system.field.proxy import Fault
from tests.system.harness import STALL_SECONDS

IS_SOAK = bool(os.environ.get("RESCIND_SOAK"))
SAGAS = int(os.environ.get("RESCIND_CHAOS_SAGAS") or (340 if IS_SOAK else 210))
FIRST_SEED = int(os.environ.get("RESCIND_SEED") or 1)
SEEDS = range(FIRST_SEED, FIRST_SEED + (3 if IS_SOAK else 1))

pytestmark = [
    pytest.mark.timeout(SAGAS / ORDERS_PER_SECOND + 3 * STALL_SECONDS),
    pytest.mark.default_sdk_limits,
]


def print_figures(trial: Trial, evidence: list[Evidence], capsys: pytest.CaptureFixture[str]) -> None:
    figures = {
        "faults": trial.events,
        "verdicts": Counter(judge(each).value for each in evidence),
        "interruptions of wrong sagas": Counter(
            e.order.interruption for e in evidence if not judge(e).is_correct
        ),
        "alerts by cause": Counter(cause for causes in trial.read_alerts().values() for cause in causes),
        "counts": {
            "sagas with a pivot": sum(each.order.has_pivot for each in evidence),
            "unverified sagas": sum(each.is_unverified for each in evidence),
            "steps recovered by a lookup": sum(each.recovered_steps for each in evidence),
            "steps in doubt": sum(each.doubted_steps for each in evidence),
            "sound orders that faults rolled back": sum(
                e.order.ending == "ship" and not e.order.is_stopped and judge(e) is Verdict.UNDONE
                for e in evidence
            ),
        },
    }
    with capsys.disabled():
        sys.stdout.write("".join(f"\n{name}: {dict(counts)}" for name, counts in figures.items()) + "\n")


@pytest.mark.trial
@pytest.mark.parametrize("seed", SEEDS)
async def test_overlapping_faults_leave_no_saga_wrong_hung_or_in_doubt(seed, tmp_path: Path, capsys) -> None:
    async with start_trial(draw_schedule(seed, SAGAS), "rescind", tmp_path) as trial:
        evidence = await trial.run()
    print_figures(trial, evidence, capsys)

    with count_exemptions("chaos orders"):
        assert {each.order.name: judge(each) for each in evidence if not judge(each).is_correct} == {}
        assert [each.order.name for each in evidence if has_needless_doubt(each)] == []
    unverified = [each.order.name for each in evidence if each.is_unverified]
    assert len(unverified) < SAGAS / 200, unverified
    for each in evidence:
        if judge(each) is Verdict.UNFINISHED:  # faults alone never stop a saga past its pivot
            assert each.order.ending == "fail" or each.order.is_stopped, each
        # Rescind never repeats a compensation that has returned, so a PUT that arrives after it needs an operator.
        if judge(each) is Verdict.ESCALATED:
            assert each.remaining == {"label"}, each
            assert [write.change for write in each.writes if write.provider == "label"] == [1, -1, 1], each

    faults = {"kill", "restart", "pause", "crash", "lost request", "lost response", "late request"}
    assert {*faults, *LINK_FAULTS, *INTERRUPTIONS} - set(+trial.events) == set()
    assert sum(each.recovered_steps for each in evidence) > 0
    assert {Verdict.COMMITTED, Verdict.UNDONE, Verdict.UNFINISHED} <= set(map(judge, evidence))


if IS_SOAK:  # not a skip, which CI counts as a failure

    @pytest.mark.soak
    @pytest.mark.parametrize("seed", SEEDS)
    async def test_hand_written_saga_ends_every_workflow_under_the_same_faults(
        seed, tmp_path: Path, capsys
    ) -> None:
        schedule = draw_schedule(seed, SAGAS).without_shared_customers()
        async with start_trial(schedule, "by-hand", tmp_path) as trial:
            evidence = await trial.run()
        print_figures(trial, evidence, capsys)
        assert Verdict.HUNG not in map(judge, evidence)


@pytest.mark.soak
async def test_trial_finds_a_planted_fault_at_each_provider(tmp_path: Path) -> None:
    """Rescind sees none of these faults and reports ordinary endings, so only the providers' records reveal them."""
    endings = ["fail", "ship", "ship", "ship", "ship"]
    orders = [Order(name_order(n), f"customer-{n}", ending) for n, ending in enumerate(endings)]
    _, overwritten, charged_twice, unlabelled, _ = orders
    async with start_trial(Schedule(orders, []), "rescind", tmp_path) as trial:
        providers = trial.providers
        with providers.stock.begin() as db:
            db.execute(
                text("create rule lose_returns as on insert to moves where new.change < 0 do instead nothing")
            )
        evidence = await trial.run()
        assert evidence[0].report.is_fully_undone
        assert list(map(judge, evidence)) == [Verdict.FALSE_CLEAN, *[Verdict.COMMITTED] * 4]

        address = providers.read_address(overwritten.customer)
        providers.swap_address(overwritten.customer, "another order", address, Address())
        with providers.payments.begin() as db:
            copy = "insert into payments (ord, charged) select ord, charged from payments where ord = :order"
            db.execute(text(copy), {"order": charged_twice.name})
        (label,) = providers.s3.list_objects_v2(Bucket=BUCKET, Prefix=unlabelled.name)["Contents"]
        providers.s3.delete_object(Bucket=BUCKET, Key=label["Key"])

        assert list(map(judge, trial.read_providers(evidence))) == [
            Verdict.FALSE_CLEAN,
            Verdict.LOST_WORK,
            Verdict.DUPLICATE,
            Verdict.WRONGFUL_UNDO,
            Verdict.COMMITTED,
        ]


@pytest.mark.parametrize(
    ("saga", "after_termination"),
    [
        ("rescind", Verdict.UNDONE),
        pytest.param("by-hand", Verdict.UNREPORTED, marks=[pytest.mark.trial, pytest.mark.control]),
    ],
)
async def test_both_sagas_survive_lost_responses_but_only_rescind_a_termination(
    saga: str, after_termination: Verdict, tmp_path: Path
) -> None:
    lost = Fault(loses="response")
    cases = [
        ({"write_fault": ("stock", lost)}, Verdict.COMMITTED),
        ({"write_fault": ("address", lost), "ending": "decline"}, Verdict.UNDONE),
        ({"write_fault": ("label", lost), "ending": "fail", "has_pivot": True}, Verdict.UNFINISHED),
        ({"write_fault": ("payment", lost), "interruption": "cancel"}, Verdict.UNDONE),
        ({"write_fault": ("payment", lost), "interruption": "terminate"}, after_termination),
    ]
    orders = [Order(name_order(n), f"customer-{n}", **options) for n, (options, _) in enumerate(cases)]
    async with start_trial(Schedule(orders, []), saga, tmp_path) as trial:
        evidence = await trial.run()
    assert trial.events["lost response"] == len(orders)
    assert list(map(judge, evidence)) == [verdict for _, verdict in cases]
