"""Talks with you, and uses the tools that you give it."""

import akshi

INSTRUCTIONS = "You are a helpful assistant. Answer briefly, in the language of the user."


def answer(task: akshi.Task) -> str:
    try:
        servers = [one["name"] for one in akshi.mcp.list_tools("*")[0]]
    except akshi.Fault:  # the sender may not use tools here
        servers = []
    tools, notes = [], ""
    for name in servers:
        try:
            tools += akshi.mcp.tools(name).tools()
        except akshi.Fault as fault:  # it is down, or not for this sender
            if fault.code == "cancelled":
                raise
            notes += f"\n\nWithout the tools of {name}: {fault.why}"
    # A job may take hundreds of steps; a model that only repeats itself is stopped early.
    assistant = akshi.Assistant(INSTRUCTIONS, tools=tools, max_turns=250, max_stalled_turns=10)
    text = str(assistant.run(task))
    if notes:
        akshi.task.write(notes)
    return text + notes
