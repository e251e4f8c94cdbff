"""Print an agent's state, resource usage and capabilities in human-readable form."""

import json

from akshi_mesh.api.readiness import FAILING, lacks_of, readiness
from akshi_mesh.api.shapes import AgentInfo, DatabaseInfo
from akshi_mesh.cli import output
from akshi_mesh.features.agents.operations import AgentCaps, LogLine
from akshi_mesh.presentation import human

MIB = 1 << 20


def print_usage(agent: AgentInfo) -> None:
    calls = sum(agent["calls"].values())
    refused = sum(agent["calls_refused"].values())
    left_out = human.plural(agent["log_lines_left_out"], "line")
    early_call = agent.get("early_call")
    databases = agent.get("databases", ())
    output.print_table(
        [
            ("state", ability_text(agent)),
            *((("version", agent["version"]),) if agent.get("version") else ()),
            ("module", agent["wasm_cid"] or "-"),
            *_schema_rows(agent),
            *((("schedule", agent["schedule"]),) if agent["schedule"] else ()),
            *((("reading", agent["reading"]),) if agent.get("reading") else ()),
            *(("reads", cap) for cap in agent["capabilities"] if cap.startswith("journal:")),
            *(("writable", f"journal:{name}") for name in agent.get("writable_journals", ())),
            *(("writable", folder) for folder in agent.get("writable", ())),
            *(("mounted", folder) for folder in agent.get("mounted", ())),
            *(row for database in databases for row in _database_rows(database)),
            ("tasks", f"{agent['tasks_completed']} completed, {agent['tasks_failed']} failed"),
            (
                "now",
                output.task_counts(
                    agent["tasks_running"], agent["tasks_waiting"], agent.get("tasks_parked", 0)
                ),
            ),
            ("memory", f"{agent['memory_bytes'] / MIB:.1f} MiB in its workers"),
            ("fuel", f"{agent['fuel_used']} used, at most {agent['fuel_max']} per task"),
            (
                "time",
                f"{agent['run_seconds']:g} s, at most {agent['wall_clock_s_max']:g} s per task",
            ),
            ("calls", f"{calls}, {refused} of them refused"),
            *((f"  {call}", str(count)) for call, count in agent["calls"].items()),
            ("restarts", str(agent["restarts"])),
            *((("log", f"{left_out} left out"),) if agent["log_lines_left_out"] else ()),
            *(
                (("slow", f"{early_call}, so each task repeats the imports from there on"),)
                if early_call
                else ()
            ),
        ]
    )
    for hint in filter(None, (problem["hint"] for problem in (*lacks_of(agent), *databases))):
        output.hint(hint)


def _database_rows(database: DatabaseInfo) -> list[tuple[str, str]]:
    facts = [database["url"], f"secret {database['secret']}"]
    if database["url_env"]:
        facts.append(f"in ${database['url_env']}")
    if database["retry"]:
        facts.append("retries interrupted tasks")
    rows = [(database["permission"], ", ".join(facts))]
    if database["why"]:
        rows.append(("  last login", f"failed: {database['why']}"))
    return rows


def _schema_rows(agent: AgentInfo) -> list[tuple[str, str]]:
    if "schema_problem" in agent:
        return [("schemas", f"not published: {agent['schema_problem']}")]
    return [
        (side, json.dumps(agent.get(f"{side}_schema"), ensure_ascii=False))
        for side in ("input", "output")
        if "input_schema" in agent
    ]


def print_caps(agent: AgentCaps) -> None:
    rows = [
        (
            capability,
            "granted",
            " ".join(covers) or "-",
            f"asks {agent.approval[capability]}",
            agent.rates.get(capability, "-"),
        )
        for capability, covers in sorted(agent.capabilities.items())
    ]
    denied = [(capability, "denied", "", "", "") for capability in agent.denied]
    output.print_table(rows + denied)
    for kind, rules in agent.always.items():
        output.print_lines(*(f"always allowed ({kind}): {rule}" for rule in rules))
    if agent.budget:
        output.print_lines(f"spends {agent.budget}")
    if agent.workspace:
        output.print_lines(f"works in clones of {agent.workspace}")


def print_state(agent: AgentInfo) -> None:
    output.print_lines(f"{agent['name']} {state_text(agent)}")


def state_text(agent: AgentInfo) -> str:
    return agent["state"] + (f": {agent['why']}" if agent["why"] else "")


def ability_text(agent: AgentInfo) -> str:
    """Return an agent's state, including anything that keeps it from completing tasks."""
    if readiness(agent) in ("ready", FAILING) and "import_failure" in agent:
        return f"ready, but its import fails: {agent['import_failure']}"
    if lacks := lacks_of(agent):
        return f"{readiness(agent)}: {'; '.join(lack['why'] for lack in lacks)}"
    if readiness(agent) == FAILING:
        return f"{agent['state']}, but its last {agent['failed_in_row']} tasks have failed"
    return state_text(agent)


def print_log_line(line: LogLine, *, about: str = "") -> None:
    """Print an agent log line, prefixed so that the agent cannot imitate the node's output."""
    output.print_wrapped(f"{about}{line.kind:<7} {line.text}")
    if line.remedy:
        output.print_wrapped(f"        to allow it: {line.remedy}")
    if line.command:
        output.hint(line.command)
