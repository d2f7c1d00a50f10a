"""Wraps a LangChain tool, which returns its errors as text, so that a rollback deletes the note that it saved."""

from pathlib import Path

from langchain_core.tools import tool

from rescind import Create
from rescind.agents import undoable_tool


@tool
def add_note(number: int, text: str) -> str:
    """Save a numbered note."""
    try:
        with Path(f"note-{number}.txt").open("x") as file:
            file.write(text)
    except FileExistsError:
        return "Error: this note exists"
    return "saved"


def delete_note(number: int) -> None:
    Path(f"note-{number}.txt").unlink(missing_ok=True)


ADD_NOTE = undoable_tool(
    add_note,
    undo=delete_note,
    writes=Create(),
    failed_if=lambda result: result.startswith("Error"),
    undoes_remainder=True,  # deleting a missing note does nothing, so the undo can be retried
)
