"""Replace an agent's old defaults with settings, and name the ones that no setting can replace."""

from typing import Any, Final

from akshi_mesh.upgrade.agent_edit import AgentEdit
from akshi_mesh.upgrade.edited_answers import withhold_model
from akshi_mesh.upgrade.limits import old_fuel, old_wall_clock_s
from akshi_mesh.upgrade.marks import OF_0_1, OF_0_2
from akshi_mesh.upgrade.old_agents import OldAgent
from sync.storage.migrations import DECODED_GZIP, SEVEN_FIELDS, SMALL_RESPONSES

_ALL_FEATURES: Final = ["exceptions", "function-references", "gc"]
_ALL_NEEDS: Final = ["model", "secret", "folder", "server"]
# For each mark: the retired key that overrode it, the key's old value, and the new behavior.
_LOST_SETTINGS: Final = (
    (SMALL_RESPONSES, "large_responses", False, "now accepts HTTP responses over 1 MiB"),
    (DECODED_GZIP, "decode_gzip_files", True, "now gets files such as a.json.gz compressed"),
    (SEVEN_FIELDS, "entry_fields", 7, "its journal entries now have ten dataclass fields"),
)


def replace_defaults(agent: AgentEdit, old: OldAgent) -> None:
    release = old.defaults(agent.table)
    if release in OF_0_1:
        _replace_0_1(agent, old)
    if release in OF_0_2:
        _replace_0_2(agent)
    if release == "0.2" and "source" in agent.table:
        agent.say("the `text` of a result now includes its data and links only if it has no text")


def name_lost_settings(agent: AgentEdit, old: OldAgent) -> None:
    ships_with_node = "builtin" in agent.table or "url" in agent.table
    has_journal = agent.get("capabilities.journal") or agent.get("journals.allowed")
    has_effect = {
        SMALL_RESPONSES: agent.get("capabilities.http_fetch"),
        DECODED_GZIP: agent.get("capabilities.http_fetch"),
        SEVEN_FIELDS: has_journal and not agent.is_component,
    }
    for mark, key, old_value, change in _LOST_SETTINGS:
        is_marked = mark in old.settings and has_effect[mark] and not ships_with_node
        if agent.table.get(key, old_value if is_marked else None) == old_value:
            agent.say(change)
    if any(schedule.get("whole_batches") for schedule in _schedules(agent)):
        agent.say("its batches are now sized to fit its budget and rate limits")


def name_safer_defaults(agent: AgentEdit) -> None:
    """Name the defaults that release 0.12 changed for all agents, if they affect this one."""
    has_default_wait = any("wait_for_model" not in schedule for schedule in _schedules(agent))
    if has_default_wait and agent.get("capabilities.inference"):
        agent.say("its scheduled runs now wait while its model is unreachable")
    for server in agent.get("mcp_servers") or ():
        if server.get("ask", "risk") == "risk":
            agent.say(f"now asks before it calls a tool that {server['name']} declares destructive")


def keep_utc(agent: AgentEdit) -> None:
    """Keep the local time of a tier 1 Python agent, which may have stored such times."""
    if "source" in agent.table and not agent.is_native:
        agent.add({"utc": True}, why="its local time is still UTC")


def _schedules(agent: AgentEdit) -> list[dict[str, Any]]:
    tables = [agent.get("schedule"), *(agent.get("schedules") or ())]
    return [table for table in tables if table]


def _replace_0_1(agent: AgentEdit, old: OldAgent) -> None:
    agent.add({"limits.workers": 1}, why="its tasks still run one at a time")
    has_own_source = "source" in agent.table or "command" in agent.table
    if has_own_source and not agent.get("description"):  # an empty one also shows the docstring
        agent.write({"description": f"The agent {agent.name}."}, why="its docstring stays private")
    if agent.is_component:
        # Finding out would take a compiler, which only runs in the jail. Allowing all features is
        # what 0.1 did, and the compiler still enables only those that the component needs.
        needed = _ALL_FEATURES if old.wasm_features is None else old.wasm_features
        written = agent.get("wasm_features") or []
        if missing := [feature for feature in needed if feature not in written]:
            agent.write({"wasm_features": written + missing}, why="its component still loads")
    if "source" in agent.table:
        agent.say(
            "its threads and async requests now run concurrently, and an Assistant in it streams "
            "and reads the conversation"
        )
        withhold_model(agent)


def _replace_0_2(agent: AgentEdit) -> None:
    limits: dict[str, object] = {"limits.wall_clock_s": old_wall_clock_s(agent)}
    if not agent.is_native:
        limits["limits.fuel"] = old_fuel(agent)
    agent.add(limits, why="its limits still apply to a whole task")
    agent.add({"optional": _ALL_NEEDS}, why="it is still ready while a resource is missing")
    if "source" in agent.table:
        agent.say("an Assistant in it now reads attachments")
    if agent.is_native:
        agent.say("a model's refusal after 10 s now reaches it as an error event in the stream")
