"""One-line faults in the engine, which measure whether `make test` finds faults. `make mutants` runs them.

Each `*.toml` file lists the faults of one package. `old` occurs exactly once in `path`, and `new` replaces it.
`found_by` is a test file or test ID that fails with the fault. The consequences are model-labelled.
"""

import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]


@dataclass(frozen=True, kw_only=True)
class Mutant:
    """A fault, the guarantee that it breaks, and where to look first for a failing test."""

    name: str
    path: str
    old: str
    new: str
    guarantee: str
    consequence: str
    found_by: str = ""

    def mutate(self) -> str:
        """Return the file's text with the fault."""
        source = (ROOT / self.path).read_text()
        if (count := source.count(self.old)) != 1:
            raise ValueError(
                f"{self.name}: `old` occurs {count} times in {self.path}; update it to match one line"
            )
        return source.replace(self.old, self.new)


def load_mutants(*files: Path) -> list[Mutant]:
    """Return the faults in these files, or in those of this folder."""
    files = files or tuple(sorted(Path(__file__).parent.glob("*.toml")))
    return [Mutant(**row) for file in files for row in tomllib.loads(file.read_text())["mutant"]]
