"""Explains unknown options of a declaration."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from difflib import get_close_matches

from pydantic import AliasChoices, BaseModel


def list_option_names(model: type[BaseModel]) -> set[str]:
    """Return the keywords that a model's constructor accepts."""
    aliases = (field.validation_alias for field in model.model_fields.values())
    choices = (choice for alias in aliases if isinstance(alias, AliasChoices) for choice in alias.choices)
    return {*model.model_fields, *map(str, choices)}


def find_unknown_options(
    owner: str, given: Iterable[str], known: Collection[str], fixes: Mapping[str, str]
) -> Iterator[str]:
    """Describe each unknown option with its entry in `fixes`, or else with the most similar known option."""
    for name in given:
        if name not in known:
            similar = get_close_matches(name, known, n=1)
            guess = f"did you mean {similar[0]}=?" if similar else f"remove it, or see help({owner})"
            yield f"{owner} has no option {name}; {fixes.get(name, guess)}"
