"""An ECS with one service, which follows the developer guide where moto does not: draining and image resolution."""

import json
import time
from collections.abc import Callable, Iterable
from typing import Any

from werkzeug import Request, Response

_ARN = "arn:aws:ecs:us-east-1:123456789012"


class EcsStub:
    """A WSGI application. Its clock advances by `seconds_per_read` whenever the service is described.

    Attributes:
        registry: The build behind each image tag. The build `broken` never starts.
        deployed: The task definition and the build of each deployment, oldest first.
        denied: Actions that the credentials may not call.
        writes: The number of requests that could have changed something.
    """

    def __init__(self, image: str) -> None:
        self.registry, self.denied = {image: "old"}, set[str]()
        self.definitions: dict[str, Any] = {}
        self.deployed: list[tuple[str, str]] = []
        self.start_seconds = self.drain_seconds = self.writes = 0
        self.seconds_per_read, self.has_room = 30, True
        self._deploy(
            self._register({"family": "shop", "containerDefinitions": [{"name": "shop", "image": image}]})
        )
        self.age = 100_000

    @property
    def builds(self) -> list[str]:
        """The build of each deployment."""
        return [build for _, build in self.deployed]

    @property
    def active(self) -> list[str]:
        """The task definitions that are not deregistered."""
        return [arn for arn, each in self.definitions.items() if each["taskDefinition"]["status"] == "ACTIVE"]

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        request = Request(environ)
        action = request.headers["x-amz-target"].rpartition(".")[2]
        if action in self.denied:
            return Response('{"__type": "AccessDeniedException"}', 400)(environ, start_response)
        self.writes += not action.startswith(("Describe", "List"))
        return Response(json.dumps(self._answer(action, json.loads(request.data))))(environ, start_response)

    def _answer(self, action: str, body: Any) -> Any:
        arn, build = self.deployed[-1]
        match action:
            case "DescribeServices":
                self.age += self.seconds_per_read
                return {"services": [self._describe()], "failures": []}
            case "ListTaskDefinitions":
                return {"taskDefinitionArns": self.active}
            case "ListTasks":
                return {"taskArns": [] if build == "broken" else ["task"]}
            case "DescribeTasks":
                containers = [{"name": "shop", "imageDigest": f"sha256:{build}"}]
                return {"tasks": [{"taskDefinitionArn": arn, "containers": containers}]}
            case "RegisterTaskDefinition":
                return self.definitions[self._register(body)]
            case "DeregisterTaskDefinition":
                self.definitions[body["taskDefinition"]]["taskDefinition"]["status"] = "INACTIVE"
            case "UpdateService" if body["taskDefinition"] != arn:
                self._deploy(body["taskDefinition"])
            case _:
                pass
        return self.definitions[body["taskDefinition"]]

    def _register(self, body: dict[str, Any]) -> str:
        arn, tags = f"{_ARN}:task-definition/shop:{len(self.definitions) + 1}", body.pop("tags", [])
        definition = body | {"taskDefinitionArn": arn, "status": "ACTIVE"}
        self.definitions[arn] = {"taskDefinition": definition, "tags": tags}
        return arn

    def _deploy(self, arn: str) -> None:
        image = self.definitions[arn]["taskDefinition"]["containerDefinitions"][0]["image"]
        self.deployed.append((arn, image.partition("@sha256:")[2] or self.registry[image]))
        self.age = 0

    def _describe(self) -> dict[str, Any]:
        arn, build = self.deployed[-1]
        rollout_seconds = self.start_seconds + self.drain_seconds
        is_up = build != "broken" and self.age >= (self.start_seconds if self.has_room else rollout_seconds)
        is_draining = is_up or not self.has_room
        is_drained = is_draining and self.age >= (rollout_seconds if self.has_room else self.drain_seconds)
        # ECS reports the steady state a little later.
        is_steady = is_up and self.age > rollout_seconds + self.seconds_per_read
        deployments: list[dict[str, Any]] = [
            {
                "id": f"ecs-svc/{len(self.deployed)}",
                "status": "PRIMARY",
                "taskDefinition": arn,
                "createdAt": time.time() - self.age,
                "desiredCount": 1,
                "runningCount": int(is_up),
                "rolloutState": "COMPLETED" if is_steady else "IN_PROGRESS",
            }
        ]
        if not is_drained:
            deployments.append(
                {
                    "status": "DRAINING" if is_draining else "ACTIVE",
                    "taskDefinition": self.deployed[-2][0],
                    "desiredCount": int(not is_draining),
                    "runningCount": 1,
                }
            )
        return {
            "serviceArn": f"{_ARN}:service/prod/shop",
            "status": "ACTIVE",
            "taskDefinition": arn,
            "desiredCount": 1,
            "runningCount": sum(each["runningCount"] for each in deployments),
            "deployments": deployments,
            "deploymentConfiguration": {"maximumPercent": 200 if self.has_room else 100},
            "loadBalancers": [{"targetGroupArn": "shop"}],
        }
