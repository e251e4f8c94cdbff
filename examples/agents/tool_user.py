"""Answer with the tools of an MCP server, here a calendar.

In runtime.toml, with your server, and a model as in `model_router.py`:

    [[agents]]
    name = "tool_user"
    source = "tool_user.py"

    [agents.capabilities]
    inference = true
    mcp = true

    [[agents.mcp_servers]]
    name = "calendar"
    url = "https://calendar.example.com/mcp"
    tools = ["events", "add_event"]
    world = "own"                              # labels never ask for its read-only tools

    [risk]
    mcp.arguments.day = "low"                  # so `events` needs no approval
    mcp.tool."calendar/add_event" = "high"     # and this tool always does

Try it:

    akshi-node task send self/tool_user "Am I free on Friday?"
"""

import akshi

helper = akshi.Assistant(
    "You look after my calendar. Look before you answer.", tools=[akshi.mcp.tools("calendar")]
)


def answer(task: akshi.Task) -> str:
    return helper.run(task)
