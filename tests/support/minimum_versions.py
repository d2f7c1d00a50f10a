"""The oldest releases that the package asks for, as pip's constraints."""

import tomllib
from itertools import chain

from packaging.requirements import Requirement

from tests.docs.pages import text


def oldest() -> dict[str, str]:
    """Each library that pyproject.toml names for users, with what pins it to its lowest bound."""
    project = tomllib.loads(text("pyproject.toml"))["project"]
    named = chain(project["dependencies"], *project["optional-dependencies"].values())
    asked = [Requirement(each) for each in named]
    return {
        each.name: f"{each.name}=={bound.version}"
        for each in asked
        for bound in each.specifier
        if bound.operator == ">="
    }
