"""The oldest dependency versions that the package allows, as pip constraints."""

import tomllib
from itertools import chain

from packaging.requirements import Requirement

from tests.docs.pages import text


def read_minimum_versions() -> dict[str, str]:
    """Return a constraint for each dependency, including those of extras, that pins it to its lower bound."""
    project = tomllib.loads(text("pyproject.toml"))["project"]
    declared = chain(project["dependencies"], *project["optional-dependencies"].values())
    requirements = [Requirement(requirement) for requirement in declared]
    return {
        requirement.name: f"{requirement.name}=={bound.version}"
        for requirement in requirements
        for bound in requirement.specifier
        if bound.operator == ">="
    }
