"""Amazon EC2 instance tool.

A step's system is the endpoint, region and account. `vm.launch` takes the account from an existing instance. If the
region has none, it calls STS, which needs no permission but must be reachable. With a custom endpoint, that request
goes to the same endpoint.

The tool allows for reads that are 300 seconds stale, whatever `RESCIND_AWS_SHOWN_WITHIN` is. It relies on EC2
remembering idempotency keys permanently.

The undo terminates the instance at once, and waits for the shutdown. Because reads can be stale, it counts as done no
earlier than five minutes after the launch, and the rollback of earlier steps waits for that. It is a conflict if it
would delete a volume that was attached later.

The tool needs the IAM permissions `ec2:RunInstances`, `CreateTags`, `DescribeInstances`, `ModifyInstanceAttribute` and
`TerminateInstances`.
"""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.ec2.instance import (
        LAUNCH_INSTANCE,
        Instance,
        LaunchInstance,
        StillStarting,
        find_instance,
        launch_instance,
        terminate_instance,
    )

__all__ = [
    "LAUNCH_INSTANCE",
    "Instance",
    "LaunchInstance",
    "StillStarting",
    "find_instance",
    "launch_instance",
    "terminate_instance",
]
