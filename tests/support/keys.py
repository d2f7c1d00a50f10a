"""Predicts the keys that a saga will use."""


def effect_key(saga: str, step: str, number: int) -> str:
    """Return an effect's key. `number` counts the steps with the same name, starting at 1."""
    return f"{saga}/{step}#{number}"
