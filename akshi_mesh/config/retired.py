"""The keys of runtime.toml that an earlier release read or wrote, and that have no effect now.

An unknown key stops a node, so the loader drops these with a note instead. If dropping a key would
change what an agent does, `akshi_mesh/upgrade/` first writes ordinary settings in its place.
"""

from collections.abc import Iterator
from typing import Any, Final

from akshi_mesh.config.toml_text import KeyPath

# Maps the dotted path of each key to the reason in its note. "*" is each element of an array.
RETIRED: Final = {
    "dashboard.token": "no token is needed; open the pages with akshi-node dashboard",
    "dashboard.auth": "the pages always require signing in with akshi-node dashboard",
    "dashboard.cors_origins": "cross-origin requests are never allowed",
    "agents.*.route_profile.profile": "write prefer, fallback, and max_cost or max_latency_ms",
    "agents.*.route_profile.cost_weight": "write prefer, fallback, and max_cost",
    "agents.*.route_profile.quality_weight": "write prefer and fallback",
    "journals.*.writes": "a journal that was accepted read-only refuses writes by itself",
    # Old defaults.
    "agents.*.defaults": "every agent has the same defaults",
    "agents.*.large_responses": "every agent may receive responses of up to 32 MiB",
    "agents.*.decode_gzip_files": "a gzip file always arrives as it is stored",
    "agents.*.entry_fields": "a journal entry always has ten fields",
    "agents.*.schedule.whole_batches": "batches are always sized for budgets and rate limits",
    "agents.*.schedules.*.whole_batches": "batches are always sized for budgets and rate limits",
    "router.routes.*.defaults": "every route has the same defaults",
    "notify.defaults": "notifications have one format",
    # Switches of assistants.
    "agents.*.edition": "every assistant has the same tools and prompts",
    "agents.*.tool_history": "the assistant always sees the tool calls of recent turns",
    "agents.*.hide_reasoning": "a model's reasoning is always removed from its replies",
    # Switches that are always on.
    "agents.*.drop_unneeded_headers": "placeholder and tracing headers are always dropped",
}


def retired_keys(values: dict[str, Any]) -> list[tuple[KeyPath, str]]:
    """Return the path of each retired key in the parsed file `values`, with the reason."""
    return [
        (path, why)
        for pattern, why in RETIRED.items()
        for path in _matches(values, pattern.split("."))
    ]


def remove_retired_keys(values: dict[str, Any]) -> Iterator[tuple[KeyPath, str]]:
    """Remove the retired keys from `values`, and yield the path of each with its note."""
    for path, why in retired_keys(values):
        _remove(values, path)
        yield path, f"{path[-1]!r} has no effect: {why}"
    telemetry = values.get("telemetry")
    endpoint = telemetry.get("otel_endpoint") if type(telemetry) is dict else None
    if type(endpoint) is str and "://" not in endpoint:
        del values["telemetry"]["otel_endpoint"]
        why = 'without a scheme: write a URL such as "http://127.0.0.1:4318"'
        yield ("telemetry", "otel_endpoint"), f"'otel_endpoint' has no effect {why}"


def _matches(value: object, pattern: list[str], path: KeyPath = ()) -> Iterator[KeyPath]:
    if not pattern:
        yield path
    elif pattern[0] == "*" and type(value) is list:
        for number, element in enumerate(value):
            yield from _matches(element, pattern[1:], (*path, number))
    elif type(value) is dict and pattern[0] in value:
        yield from _matches(value[pattern[0]], pattern[1:], (*path, pattern[0]))


def _remove(parent: Any, path: KeyPath) -> None:
    if len(path) > 1:
        _remove(parent[path[0]], path[1:])
    # An empty `route_profile` would be a profile that names no route.
    if len(path) == 1 or (path[0] == "route_profile" and not parent[path[0]]):
        del parent[path[0]]
