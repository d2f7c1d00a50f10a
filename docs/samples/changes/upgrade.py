"""Converts a stored step for a new version whose request has a region."""

from typing import Any


def add_region(_version: int, stored: dict[str, Any]) -> dict[str, Any]:
    stored["request"]["region"] = "us"
    return stored
