"""The goal and the five steps with which the scripted models provision an environment."""

from itertools import pairwise
from typing import Any

GOAL = "Provision an environment and tell the team"
IMAGE = "rescind-demo:1"


def build_plan(name: str, image: str) -> dict[str, Any]:
    """Return a plan that runs the steps one after another, so that the order of a rollback is plain to see."""
    steps = build_steps(name, image)
    for earlier, step in pairwise(steps):
        step["needs"] = [earlier["id"]]
    return {"steps": steps}


def build_steps(name: str, image: str = IMAGE) -> list[dict[str, Any]]:
    """Return the steps in the format of a plan. Only the last one is irreversible."""
    table = f'"{name}_settings"'
    migration = {
        "database": "app",
        "name": f"settings of {name}",
        "up": f"CREATE TABLE {table} (name text PRIMARY KEY, value text)",
        "down": f"DROP TABLE {table}",
        "restores": "exact",
    }
    service = {"cluster": "default", "service": name, "image": image}
    message = {"webhook": "ops", "text": f"The environment {name} is ready."}
    return [
        {
            "id": "branch",
            "tool": "git.create_branch",
            "arguments": {"remote": "app", "branch": f"env/{name}"},
        },
        {"id": "bucket", "tool": "s3.create_bucket", "arguments": {"bucket": f"env-{name.lower()}"}},
        {"id": "schema", "tool": "postgres.migrate", "arguments": migration},
        {"id": "deploy", "tool": "ecs.deploy", "arguments": service, "needs": ["branch", "bucket", "schema"]},
        {"id": "announce", "tool": "chat.notify", "arguments": message, "needs": ["deploy"]},
    ]
