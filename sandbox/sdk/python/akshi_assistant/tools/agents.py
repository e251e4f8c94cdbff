"""The tool for grants of other agents: `ask_agent`.

Each call continues one conversation with the other agent. The node relays that agent's progress,
and posts its result later if its node is offline. This module passes on its questions and files.
"""

from functools import partial
from typing import TYPE_CHECKING

import akshi
from akshi_assistant.node import Reporter, ask_node
from akshi_assistant.tools.base import NotCalled, Result, Shown, Tool, shown
from akshi_schema import problem_in
from akshi_values import Ended, Fault, Json, Message, Task

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

AGENTS_SHOWN_MAX = 40  # in the prompt
_FOREVER_MS = 30 * 24 * 3_600_000  # the node ends the wait when the other node is offline
_DESCRIPTION = "Ask an agent. It sees only your messages to it."
_SCHEMA: Json = {
    "type": "object",
    "required": ["agent", "message"],
    "properties": {"agent": {"type": "string"}, "message": {"type": "string"}},
}
_NEW_JOB = {"type": "boolean", "description": "True unless this answers the agent's question."}
_OFFLINE = "{agent} is offline."
_LATER = "The job is queued, and its result will arrive in this conversation."


def tools(grants: Grants) -> list[Tool]:
    """Return `ask_agent`, if the task may ask any agent."""
    if not grants.agents:
        return []
    lines = [
        f"- {address}: {about}" if about else f"- {address}"
        for address, about in grants.agents.items()
    ]
    if len(lines) > AGENTS_SHOWN_MAX:
        lines[AGENTS_SHOWN_MAX:] = [f"and {len(lines) - AGENTS_SHOWN_MAX} more, by their address"]
    schema = _SCHEMA
    if grants.has_late_question:
        schema = _SCHEMA | {"properties": _SCHEMA["properties"] | {"is_new_job": _NEW_JOB}}
    return [
        Tool(
            "ask_agent",
            _DESCRIPTION,
            schema,
            partial(_ask_agent, grants, schema),
            title=lambda arguments: f"asked {_address(grants, arguments['agent'])}",
            instructions="\n".join(["Agents:", *lines]),
        )
    ]


def _address(grants: Grants, typed: str) -> str:
    """Complete an agent's name to its address, since models often leave out the node."""
    typed = typed.strip()
    matches = [address for address in grants.agents if address.endswith(f"/{typed}")]
    return matches[0] if len(matches) == 1 else typed


def _ask_agent(grants: Grants, schema: Json, arguments: Json) -> Result:
    if problem := problem_in(arguments, schema, "ask_agent"):
        raise NotCalled(problem)
    address = _address(grants, arguments["agent"])
    if "/" not in address:
        raise NotCalled(f"agent must be one of {', '.join(grants.agents)}")
    is_new_job = bool(arguments.get("is_new_job"))
    task_id = akshi.a2a.send(address, arguments["message"], continues=True, is_new_job=is_new_job)
    return partial(_result, grants, address, task_id)


def _result(grants: Grants, address: str, task_id: str) -> str | Shown:
    """Wait for a subtask to end, while the task's sender answers its questions."""
    dialogue = ""
    while (ended := akshi.a2a.wait([task_id], _FOREVER_MS)) is not None:
        if ended.question is None:
            return _answer(address, ended, dialogue)
        if (reply := _relay(address, ended)) is not None:
            dialogue += f"It asked: {ended.all_text}\nThe user replied: {reply.text}\n"
    offline = _OFFLINE.format(agent=address)
    if not grants.is_owner:  # only the owner's conversations can receive a message later
        akshi.a2a.cancel(task_id)
        return f"{offline} The job was canceled."
    Reporter(has_steps=True).tell(f"{offline} {_LATER}")
    return f"{offline} {_LATER} Tell the user, and do not send it again."


def _relay(address: str, asking: Ended) -> Message | None:
    """Get the reply to a subtask's question from the task's sender. Return None if it is moot."""
    try:
        try:
            return akshi.a2a.relay(asking.id)
        except Fault as refusal:
            if refusal.code != "not-allowed":
                raise
        # The sender is an agent, so its reply is checked like any message of this agent.
        reply = akshi.task.ask([{"text": f"{address} asks:"}, *asking.parts])
        akshi.a2a.reply(asking.id, reply.parts)
    except Fault as failure:
        if failure.code != "cancelled":
            akshi.a2a.cancel(asking.id)  # nobody can reply to it
        raise
    return reply


def _answer(address: str, ended: Ended, dialogue: str) -> Shown:
    """Attach a subtask's files to the task's result, and return its answer for the model."""
    answer = shown(ended)
    files = Task("", "", ended.parts).files if ended.completed else []
    if not files:
        return Shown(dialogue + answer.text, answer.images)
    origin = {"agent": address, **(ask_node("delegated-conversation", ended.id) or {})}
    for file in files:
        akshi.task.attach(file | {"metadata": file.get("metadata", {}) | {"delegated": origin}})
    notice = "\nThe user gets its files with your answer."
    return Shown(dialogue + answer.text + notice, answer.images)
