from mcp import Client

from rescind.mcp.declarations import DeclaredTools, load_declaration


async def load_crm_tools(server: Client, path: str) -> DeclaredTools:
    return DeclaredTools(load_declaration(path, (await server.list_tools()).tools), server)
