"""The fake ECS of `make up` runs as many tasks as a service asks for."""

from typing import Any

import pytest

from rescind import Receipt
from rescind.tools._aws import ecs_client
from rescind.tools.ecs import deploy_service, restore_service
from tests.rescind.test_fargate_defaults import build_call, service
from tests.rescind.tools.attempts import AttemptRunner

__all__ = ["service"]


def count_cluster_tasks() -> tuple[int, int]:
    (cluster,) = ecs_client().describe_clusters(clusters=["default"])["clusters"]
    return cluster["runningTasksCount"], cluster["pendingTasksCount"]


def check_tasks(service: str, tasks: int, others: int) -> None:
    """Check the counts of the service, its deployment and its cluster, which also runs `others` tasks."""
    found: Any = ecs_client().describe_services(cluster="default", services=[service])["services"][0]
    (deployment,) = found["deployments"]
    for each in (found, deployment):
        assert (each["desiredCount"], each["runningCount"], each["pendingCount"]) == (tasks, tasks, 0)
    assert deployment["rolloutState"] == "COMPLETED"
    assert count_cluster_tasks() == (others + tasks, 0)


@pytest.mark.parametrize(("tasks", "scaled"), [(1, 4), (2, 0), (3, 2)])
async def test_all_tasks_run_after_a_deployment_scaling_and_an_undo(
    service: str, tasks: int, scaled: int
) -> None:
    others, _ = count_cluster_tasks()
    await AttemptRunner().run(deploy_service, build_call(service, tasks=tasks, healthy_within=60))
    check_tasks(service, tasks, others)

    ecs_client().update_service(cluster="default", service=service, desiredCount=scaled)
    check_tasks(service, scaled, others)

    attempts, call = AttemptRunner(), build_call(service, environment={"VERSION": "2"}, healthy_within=60)
    result = await attempts.run(deploy_service, call)
    check_tasks(service, scaled, others)

    await attempts.run(restore_service, Receipt(call=call, result=result, before=attempts.image))
    check_tasks(service, scaled, others)
