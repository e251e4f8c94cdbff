"""Talks with you, and uses the tools that you give it."""

import akshi

from sandbox.builtin.assistant import settings

PYTHON_MS = 300_000  # timeout for one run, including queueing and the first start


def run_python(code: str) -> str:
    """Run a Python program, and return what it prints. Use it to calculate and to work on data.

    It has only the standard library, no files and no network, and keeps nothing between calls.
    """
    # The code runs in a separate agent so that it does not get the assistant's permissions.
    sent = akshi.a2a.send(settings.PYTHON, code)
    ended = akshi.a2a.wait([sent], PYTHON_MS)
    if ended is None or ended.question is not None:
        akshi.a2a.cancel(sent)
        return "The program did not end. Nobody can give it input."
    return str(ended.text) if ended.completed else f"The program was stopped: {ended.why}"


def answer(task: akshi.Task) -> str:
    try:
        servers = [server["name"] for server in akshi.mcp.list_tools("*")[0]]
    except akshi.Fault:  # the sender may not use tools here
        servers = []
    tools = [run_python] if settings.PYTHON else []
    notes = ""
    for name in servers:
        try:
            tools += akshi.mcp.tools(name).tools()
        except akshi.Fault as fault:  # The server is down, or this sender may not use it.
            if fault.code == "cancelled":
                raise
            notes += f"\n\nWithout the tools of {name}: {fault.why}"
    # A job may take hundreds of steps; a model that only repeats itself is stopped early.
    assistant = akshi.Assistant(
        settings.INSTRUCTIONS,
        tools=tools,
        model=settings.MODEL,
        max_turns=250,
        max_stalled_turns=10,
    )
    text = str(assistant.run(task))
    if notes:
        akshi.task.write(notes)
    return text + notes
