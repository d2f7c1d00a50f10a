"""Errors raised by the fake services."""

from rescind_dev.errors import StandInError


class NotLoopbackError(StandInError):
    """An address is not local. It was not contacted."""

    def __init__(self, name: str, address: str, why: str) -> None:
        self.name = name
        self.address = address
        super().__init__(
            f"{name} is {address}, and {why}. Fake services must be local, so nothing was contacted. "
            f"Unset {name}, or run without the fake services to use the real system."
        )
