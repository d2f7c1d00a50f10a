"""Amazon EC2 instance tool."""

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
