from uuid import uuid4

import pytest

from accounts import App, Onboard, Signup
from fake_cloud import Cloud
from rescind.testing import Fault
from rescind.testing.plugin import CheckSaga

cloud = Cloud()
app = App(cloud)
ACTIVITIES = [
    *(app.charge, app.refund, app.add_points, app.subtract_points, app.add_login, app.delete_login),
    *(app.join, app.leave, app.set_tier, app.delete_trial, app.restore_trial),
]


def new_signup() -> Signup:
    tenant = uuid4().hex
    cloud.plans[tenant], cloud.trials[tenant] = "free", "14 days"
    return Signup(tenant, "staff", "pro")


def read_account(signup: Signup) -> dict[str, object]:
    tenant = signup.tenant
    return {
        "login": tenant in cloud.logins,
        "member": ("staff", tenant) in cloud.members,
        "plan": cloud.plans[tenant],
        "trial": cloud.trials.get(tenant),
        "points": cloud.totals["points", tenant],
        "cents": cloud.totals["cents", tenant],
    }


@pytest.mark.asyncio
async def test_onboard(rescind_check_saga: CheckSaga, rescind_test_plugin: None) -> None:
    faults = [Fault.LOST_ONCE, Fault.REGRETTED, Fault.REPEATED, Fault.LOOKUP_CONTRACT]
    report = await rescind_check_saga(Onboard, new_signup, read_account, activities=ACTIVITIES, faults=faults)
    report.require()
