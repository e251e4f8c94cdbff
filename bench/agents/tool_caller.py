"""Pass a text to an MCP tool several times: `20 hello`."""

import akshi


def answer(task: akshi.Task) -> str:
    times, text = task.text.split()
    for _ in range(int(times)):
        assert akshi.mcp.call_tool("tools", "echo", {"text": text}).text == text
    return "done"
