"""What an edit and a cell are, and how the shop's source is changed."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path

Changes = Sequence[tuple[str, str]]
"""Replacements in the source of `shop/`. Rescind reads signatures and bytecode, so the trial edits real source."""

QUEUES = {
    "replace": ("main", None),
    "revert": ("main", None),
    "mixed": ("shared", None),
    "old_workflows": ("old", "main"),
    "old_activities": ("main", "old"),
}
"""Each rollout's task queues for the workflow and its steps. The old version keeps polling `old` and `shared`."""

_SHOP = Path(__file__).with_name("shop")
REMOTE = [
    ("rescind.undoable(", "rescind.undoable_remote("),
    ("complete(BOTH)", "complete(BOTH) | dict(lookup_by_key=BOTH['lookup'] is find_by_key)"),
    ("complete(BOTH)", "complete(BOTH) | new_keywords(undo_idempotent=False)"),
    ("async def find_by", "@ACTIVITIES.define\nasync def find_by"),
    ("task_queue=queue,", "task_queue=queue, schedule_to_close_timeout=timedelta(hours=1),"),
]


@dataclass(frozen=True)
class Edit:
    """Two versions of the shop, and the states in which the deploy meets its sagas."""

    name: str
    old: Changes
    new: Changes
    states: str
    """Names from `states.py`, each optionally followed by a kind of step, a rollout or `safe`: `pivot:tool`."""
    _: KW_ONLY
    safe: Changes | None = None
    """The new version as the guide says to write it, if the plain edit is unsafe."""


@dataclass(frozen=True)
class Cell:
    """One edit that meets one state of a saga. `row` is the edit's row in the guide."""

    row: str
    edit: Edit = field(repr=False)
    state: str
    variants: tuple[str, ...]

    @property
    def name(self) -> str:
        return ":".join([f"{self.edit.name}/{self.state}", *self.variants])

    @property
    def package(self) -> str:
        return "_".join([self.edit.name, *self.variants])

    @property
    def rollout(self) -> str:
        return next((each for each in self.variants if each in QUEUES), "replace")

    @property
    def queues(self) -> tuple[str, str | None]:
        workflows, steps = QUEUES[self.rollout]
        return workflows, "remote" if "remote" in self.variants else steps

    def write_shop(self, folder: Path, *, is_edited: bool) -> None:
        steps = "tools.py" if "tool" in self.variants else "steps.py"
        originals = {"__init__.py": "__init__.py", "orders.py": "orders.py", "steps.py": steps}
        files = {name: (_SHOP / original).read_text() for name, original in originals.items()}
        edited = self.edit.safe if "safe" in self.variants else self.edit.new
        for old, new in [*(edited if is_edited else self.edit.old), *REMOTE * ("remote" in self.variants)]:
            assert any(old in source for source in files.values()), (self.name, old)
            files = {name: source.replace(old, new) for name, source in files.items()}
        (folder / self.package).mkdir()
        for name, source in files.items():
            (folder / self.package / name).write_text(source)


def list_cells(row: str, edit: Edit) -> list[Cell]:
    """Return a cell for each state, and another for the edit's safe form."""
    return [
        Cell(row, edit, state, (*variants, *form))
        for state, *variants in (each.split(":") for each in edit.states.split())
        for form in ([()] if edit.safe is None or "safe" in variants else [(), ("safe",)])
    ]
