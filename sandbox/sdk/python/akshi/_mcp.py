"""The tools of MCP servers."""

import json
from typing import TYPE_CHECKING

from akshi_values import Json, ToolAnswer
from wit_world.imports import mcp as _mcp

from akshi._host import _plain, runtime
from akshi._turns import _async

if TYPE_CHECKING:
    from akshi_assistant import ToolSource


class mcp:
    """Call tools on the agent's MCP servers. This needs the `mcp` capability."""

    @staticmethod
    def list_tools(server: str) -> tuple[list[Json], list[Json]]:
        """Return a server's allowed tool definitions, and its refused tools (`name`, `why`)."""
        answer = json.loads(runtime.call(_mcp.list_tools, server))
        return answer["tools"], answer["refused"]

    @staticmethod
    def call_tool(server: str, tool: str, arguments: Json) -> ToolAnswer:
        """Call a tool on an MCP server. Check `is_error` for errors reported by the tool."""
        text = runtime.call(_mcp.call_tool, server, tool, json.dumps(arguments, default=_plain))
        answer = json.loads(text)
        structured = answer.get("structuredContent")
        return ToolAnswer(answer["content"], answer.get("isError", False), structured)

    @staticmethod
    def tools(server: str, *names: str) -> "ToolSource":  # noqa: UP037 - for `inspect.signature`
        """Return the tools of a server, or only those in `names`, for an `Assistant`."""
        import akshi_assistant

        return akshi_assistant.mcp_tools(server, names)

    list_tools_async = staticmethod(_async(list_tools))
    call_tool_async = staticmethod(_async(call_tool))
