"""Generate the table in docs/reference/events.md from the calls that log each event.

The calls give each event's name, level and fields. Its description is written in the page, because
many events are logged in several places. To describe a new event, add a row with any level and
fields, and regenerate the page.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache

from tests.sources import IN_GUESTS, ROOT, SOURCES

PAGE = ROOT / "docs/reference/events.md"
HEADER = "| Event | Level | Fields | Description |\n| --- | --- | --- | --- |\n"
EVENT = re.compile(r"[a-z]+\.[a-z_]+")
LEVELS = ("debug", "info", "warning", "error")
# The functions that take an event's name and pass it on, each with the file of the call that
# finally logs it.
WRAPPERS = {
    "contained": "akshi_mesh/process/containment.py",
    "BrokerChore": "akshi_mesh/features/fleet/registrar_broker.py",
    "log.note": "akshi_mesh/features/agents/running/agent_log.py",
    "sink.note": "akshi_mesh/router.py",
    "self._note": "akshi_mesh/router.py",
}
_LOGGER_CALL = re.compile(rf"(?:log|get_logger\(\))\.({'|'.join(LEVELS)}|exception)\Z")
_MAY_LOG = re.compile(rf'\(\s*(#.*\s*)?"{EVENT.pattern}"|\blog\.({"|".join(LEVELS)})\(')
_PACKAGES = ("akshi_mesh/", "sandbox/", "sync/")


@dataclass(frozen=True)
class LogCall:
    event: str
    level: str
    fields: dict[str, bool]  # whether the call always passes each field


def _unpacked(value: ast.expr, call: ast.Call, tree: ast.Module) -> dict[str, bool]:
    """Return the fields that `**value` adds to `call`, if the file assigns a dict to `value`."""
    name = ast.unparse(value)
    assignments = [
        node
        for node in ast.walk(tree)
        if isinstance(node, ast.Assign | ast.AnnAssign)
        and ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target) == name
        and node.lineno < call.lineno
    ]
    if not assignments:
        return {}
    # Take the first assignment in the nearest function. Later ones are in conditional branches.
    start = max(
        node.lineno
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and any(node.lineno < assignment.lineno <= node.end_lineno for assignment in assignments)
    )
    assigned = min(
        (node for node in assignments if node.lineno > start), key=lambda node: node.lineno
    ).value
    dicts = [node for node in ast.walk(assigned) if isinstance(node, ast.Dict)]
    keys = [key for node in dicts for key in node.keys if isinstance(key, ast.Constant)]
    return {key.value: isinstance(assigned, ast.Dict) for key in keys}


def _fields(call: ast.Call, tree: ast.Module) -> dict[str, bool]:
    fields = {}
    for keyword in call.keywords:
        if keyword.arg is None:
            fields |= _unpacked(keyword.value, call, tree)
        else:
            fields["exception" if keyword.arg == "exc_info" else keyword.arg] = True
    return fields


def _calls(tree: ast.Module) -> Iterator[ast.Call]:
    return (node for node in ast.walk(tree) if isinstance(node, ast.Call) and node.args)


def _direct(call: ast.Call, tree: ast.Module, event: str) -> LogCall | None:
    """Describe `call` if it is a call of the logger itself."""
    if not (method := _LOGGER_CALL.search(ast.unparse(call.func))):
        return None
    if method[1] == "exception":
        return LogCall(event, "error", _fields(call, tree) | {"exception": True})
    return LogCall(event, method[1], _fields(call, tree))


@cache
def _final_call(file: str) -> LogCall:
    """Return the call in `file` that logs an event whose name is in a variable."""
    tree = ast.parse((ROOT / file).read_text())
    variable = (call for call in _calls(tree) if not isinstance(call.args[0], ast.Constant))
    (final,) = filter(None, (_direct(call, tree, "") for call in variable))
    return final


def log_calls(source: str, file: str) -> Iterator[LogCall]:
    """Yield each call in `source` that logs an event. `file` is relative to the repository."""
    tree = ast.parse(source)
    for call in _calls(tree):
        first = call.args[0]
        if not isinstance(first, ast.Constant):
            is_logger = isinstance(call.func, ast.Attribute) and call.func.attr in LEVELS
            if is_logger and _direct(call, tree, ""):
                assert file in WRAPPERS.values(), f"{file}:{call.lineno} is not in WRAPPERS"
        elif EVENT.fullmatch(event := str(first.value)):
            function = ast.unparse(call.func)
            wrapper = next(filter(function.endswith, WRAPPERS), None)
            if wrapper:
                final = _final_call(WRAPPERS[wrapper])
                fields = _fields(call, tree) | final.fields
                if wrapper == "self._note":
                    del fields["name"]  # the key of a rate limit, which is not logged
                yield LogCall(event, final.level, fields)
            elif direct := _direct(call, tree, event):
                yield direct


def _all_calls() -> Iterator[LogCall]:
    # `configure_logs` renders this event itself, because the logger's queue is full.
    yield LogCall("log.dropped", "warning", {"lines": True})
    for path in SOURCES:
        file = str(path.relative_to(ROOT))
        if file.startswith(_PACKAGES) and not file.startswith(IN_GUESTS):
            source = path.read_text()
            if _MAY_LOG.search(source):
                yield from log_calls(source, file)


def _cells(calls: list[LogCall]) -> str:
    """Return the cells with the levels and the fields of one event."""
    levels = [level for level in LEVELS if any(call.level == level for call in calls)]
    names = dict.fromkeys(name for call in calls for name in call.fields)
    fields = [
        name if all(call.fields.get(name) for call in calls) else f"*{name}*"
        for name in sorted(names, key=lambda name: (name in ("why", "hint"), name == "hint"))
    ]
    return f"{', '.join(levels)} | {', '.join(fields)}"


def with_table(page: str, calls: Iterator[LogCall]) -> str:
    """Return `page` with a row for each event of `calls`. Events with equal cells share a row."""
    before, _, rest = page.partition(HEADER)
    table, _, after = rest.partition("\n\n")
    descriptions = {}
    for row in table.splitlines():
        names, _, _, description = row.strip("| ").split(" | ")
        descriptions |= dict.fromkeys(EVENT.findall(names), description)
    events = defaultdict(list)
    for call in calls:
        events[call.event].append(call)
    assert not (new := sorted(events.keys() - descriptions)), f"describe {new} in {PAGE.name}"
    assert not (gone := sorted(descriptions.keys() - events)), f"nothing logs {gone}"
    rows = defaultdict(list)
    for event in sorted(events):
        rows[f"{_cells(events[event])} | {descriptions[event]}"].append(f"`{event}`")
    table = "".join(f"| {', '.join(names)} | {cells} |\n" for cells, names in rows.items())
    return f"{before}{HEADER}{table}\n{after}"


def regenerated(page: str) -> str:
    return with_table(page, _all_calls())
