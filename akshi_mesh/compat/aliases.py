"""Routes of the first release (docs/reference/compatibility.md).

They work, but neither the OpenAPI document nor the manual names them.
"""

from typing import Final

ROUTES: Final = {
    "agents": "agents_list",
    "agent_caps": "agents_caps",
    "agent_start": "agents_start",
    "agent_stop": "agents_stop",
    "agent_restart": "agents_restart",
    "agent_reload": "agents_reload",
    "journals": "journal_list",
    "why": "task_why",
}
ARGUMENTS: Final = {"name": "agent"}  # renamed arguments of these routes
# In the first release, each line of these streams was just the object now under this key. Lines
# also carry that object's keys, unless the request has `after`, which only newer clients send.
BARE_EVENTS: Final = {"task_watch": "event", "approvals_watch": "question"}


def arguments_of(route: str, body: object) -> object:
    """Translate the argument names in a request to a legacy `route` to their current names."""
    if route not in ROUTES or type(body) is not dict:
        return body
    return {ARGUMENTS.get(key, key): value for key, value in body.items()}
