"""A small MCP server with the kinds of names, schemas and failures that the official ones do not have."""

import asyncio
from pathlib import Path

from mcp.server import MCPServer
from mcp.server.mcpserver.exceptions import ToolError
from pydantic import BaseModel

from rescind.mcp.declarations import Declaration, load_declaration

DECLARATION = """\
name: crm
version: 1
server:
  synchronous: true
tools:
  createContact:
    with: {note: $key}
    find: {tool: search-contacts, arguments: {note: $key}, select: "$value.result[0]"}
    undo:
      - {tool: delete_contact, arguments: {id: $result.id}}
  rename:
    acts_on: $request.id
    state:
      name:
        tool: get_contact
        arguments:
          id: $request.id
        select: $value.name
    applied: $after.name == request.name
    undo:
      - tool: rename
        arguments: {id: $request.id, name: $before.name}
  delete_contact: {risk: high}
  search-contacts: {reads: true}
"""


class Contact(BaseModel):
    """A contact."""

    id: int
    name: str
    note: str


class Crm:
    """The contacts, and the server that changes them."""

    def __init__(self) -> None:
        self.contacts: dict[int, Contact] = {}
        self.held, self.resume = asyncio.Event(), asyncio.Event()
        self.server = MCPServer("crm", log_level="CRITICAL")
        self.server.add_tool(self.create_contact, "createContact")
        self.server.add_tool(self.search_contacts, "search-contacts")
        for tool in (self.rename, self.get_contact, self.delete_contact):
            self.server.add_tool(tool)
        self.server.add_tool(self.get_contact, "export_contact", structured_output=False)

    async def snapshot(self) -> dict[int, tuple[str, str]]:
        return {contact.id: (contact.name, contact.note) for contact in self.contacts.values()}

    async def reset(self) -> None:
        self.contacts = {1: Contact(id=1, name="Ada", note="")}

    async def disturb(self) -> None:
        self.contacts[max(self.contacts)].name = "renamed by the user"

    async def create_contact(self, name: str, note: str = "") -> Contact:
        if not name:
            raise ToolError("the name is empty")
        number = max(self.contacts) + 1
        self.contacts[number] = Contact(id=number, name=name, note=note)
        return self.contacts[number]

    async def rename(self, id: int, name: str) -> str:  # noqa: A002  (the tool's argument)
        if name == "slow":
            self.held.set()
            await self.resume.wait()
        if name != "ignored":
            self.contacts[id].name = name
        if name == "fails afterwards":
            raise ToolError("the index was not updated")
        return "renamed"

    async def get_contact(self, id: int) -> Contact:  # noqa: A002  (the tool's argument)
        if id not in self.contacts:
            raise ToolError("not found")
        return self.contacts[id]

    async def delete_contact(self, id: int) -> bool:  # noqa: A002  (the tool's argument)
        return self.contacts.pop(id, None) is not None

    async def search_contacts(self, note: str) -> list[Contact]:
        return [contact for contact in self.contacts.values() if contact.note == note]

    async def load(self, folder: Path, *replacements: tuple[str, str]) -> Declaration:
        """Load `DECLARATION` with some of its text replaced."""
        text = DECLARATION
        for old, new in replacements:
            assert old in text
            text = text.replace(old, new, 1)
        (folder / "crm.yaml").write_text(text)
        return load_declaration(folder / "crm.yaml", await self.server.list_tools())
