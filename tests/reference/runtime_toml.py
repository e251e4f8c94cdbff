"""Generate the tables of docs/reference/runtime-toml.md from the classes that the loader fills.

In the page, each table follows a line such as `<!-- generated: [mesh] -->`. A key's name, type and
default come from its field, and its description from the `#:` comment above the field, which costs
nothing at run time:

    #: The size of the queue, up to {QUEUE_MAX}. Default: twice `workers`

`{NAME}` is a constant of that module. `Default:` is only for a default that other code computes.
Links are relative to the page.
"""

import ast
import inspect
import json
import re
import sys
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, field, fields, is_dataclass
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from akshi_mesh.config import agents, model, postgres
from akshi_mesh.config.retired import RETIRED
from akshi_mesh.config.section import Directory, ExistingFile, Fits, Parsed
from akshi_mesh.feature import each
from akshi_mesh.features.inference import config as inference
from akshi_mesh.features.schedule.config import NamedSchedule
from akshi_mesh.features.spend.config import RailConfig
from identity.cbor import Between, Length
from sandbox.agent_spec import ASSISTANT_KEYS, AgentSpec, McpServerSpec
from sandbox.pacing.rate import Rate
from sandbox.rules.budget import Money, SpendPolicy
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import LabelRules
from sandbox.rules.postgres_grants import PostgresGrant
from sandbox.rules.s3_grants import BucketGrant
from tests.akshi_mesh.config.reading import read
from tests.sources import ROOT

PAGE = ROOT / "docs/reference/runtime-toml.md"
SORTED_ABOVE = 12  # rows; a longer table is in alphabetical order, after its required keys
_GENERATED = re.compile(r"^<!-- generated: (.+) -->\n\n(?:\|.*\n)*", re.MULTILINE)
_TYPE_NAMES = {
    bool: "boolean",
    int: "integer",
    float: "number",
    dict: "table",
    Url: "URL",
    Money: "amount",
    Rate: "rate",
}
# Fields without a row: the loader derives them, or the page has a section for them.
_NO_ROW = {
    AgentSpec: {
        *("capabilities", "rates", "endpoints", "approval", "decision_quorum", "spend"),
        *("mcp_servers", "postgres", "s3", "wasi", "has_workers", "renews_fuel", "renews_clock"),
    },
    McpServerSpec: {"env_values", "env_secrets", "renews_timeout"},
}
# The kinds of agent that have their own default limits, each with the keys that make it one.
_KINDS = {
    "WebAssembly component": "",
    "Python agent": 'source = "a.py"',
    "Python agent in tier 2": 'source = "a.py"\ntier = 2',
    "With `command`": 'command = ["a"]\ntier = 2',
    "With `workspace`": 'command = ["a"]\ntier = 2\nprotocol = "acp"\nworkspace = "a"',
    "With `url`": 'url = "https://example.org"',
    "Assistant": 'builtin = "assistant"',
    "Documents agent": 'builtin = "documents"',
    "Research agent": 'builtin = "research"',
    "Python tool": 'builtin = "python"',
}


@dataclass(frozen=True)
class Table:
    """The keys under one TOML header, which the loader reads into the dataclass `shape`."""

    shape: type
    keys: Mapping[str, str] = field(default_factory=dict)  # of fields with another name
    only: frozenset[str] | None = None  # the fields, if `shape` spans several tables
    defaults: Mapping[str, str] = field(default_factory=dict)  # those that the loader applies


@cache
def _agent(keys: str) -> AgentSpec:
    text = f'[[agents]]\nname = "a"\n{keys}'
    return read(text).agents[0]


@cache
def _limits_by_kind() -> dict[str, dict[str, str]]:
    """Return {limit: {kind of agent: default}} for the limits whose default depends on the kind."""
    specs = {kind: _agent(keys) for kind, keys in _KINDS.items()}
    limits = {
        name: {kind: _toml(getattr(spec, name)) for kind, spec in specs.items()}
        for name, path in agents.AGENT_KEYS.items()
        if path[0] == "limits"
    }
    return {name: kinds for name, kinds in limits.items() if len(set(kinds.values())) > 1}


def _agent_tables() -> dict[str, Table]:
    paths = agents.AGENT_KEYS
    limits = frozenset(name for name, path in paths.items() if path[0] == "limits")
    lists = frozenset(name for name, path in paths.items() if len(path) > 1) - limits
    own = frozenset({*ASSISTANT_KEYS, "timezone"})
    others = frozenset(member.name for member in fields(AgentSpec)) - limits - lists - own
    keys = {name: ".".join(path) for name, path in paths.items() if name not in limits}
    assistant = _agent(_KINDS["Assistant"])
    return {
        "[[agents]]": Table(AgentSpec, keys, others),
        "[[agents]] assistant": Table(
            AgentSpec, keys, own, {name: _toml(getattr(assistant, name)) for name in own}
        ),
        "[[agents]] allowlists": Table(AgentSpec, keys, lists),
        "[agents.limits]": Table(
            AgentSpec, keys, limits, dict.fromkeys(_limits_by_kind(), "by kind")
        ),
    }


def _first(keys: Mapping[str, tuple[str, ...]]) -> dict[str, str]:
    return {name: names[0] for name, names in keys.items()}


def tables() -> dict[str, Table]:
    """Return each table of keys by its name in the page, which starts with its TOML header."""
    sections = get_type_hints(model.Config)
    sections = {name: shape for name, shape in sections.items() if is_dataclass(shape)}
    for feature in each("config"):
        sections |= feature.SECTIONS
    return {
        **{f"[{name}]": Table(shape) for name, shape in sections.items()},
        **_agent_tables(),
        "[[journals]]": Table(model.JournalConfig),
        "[[secrets]]": Table(agents.SecretTable),
        "[[spend.rails]]": Table(RailConfig),
        "[[router.routes]]": Table(inference.RouteConfig),
        "[router.transcription]": Table(inference.TranscriptionConfig),
        "[agents.route_profile]": Table(inference.RouteProfile),
        "[[agents.schedules]]": Table(NamedSchedule),
        "[[agents.endpoints.allowed]]": Table(agents.EndpointTable),
        "[agents.approval.mcp]": Table(agents.ApprovalTable),
        "[agents.labels]": Table(LabelRules),
        "[agents.spend]": Table(SpendPolicy, _first(agents.SPEND_KEYS)),
        "[[agents.mcp_servers]]": Table(McpServerSpec, _first(agents.SERVER_KEYS)),
        "[[agents.postgres]]": Table(PostgresGrant, _first(postgres.POSTGRES_KEYS)),
        "[[agents.s3]]": Table(BucketGrant),
    }


def _number(value: float) -> str:
    return f"{int(value):,}" if value == int(value) else str(value)


def _toml(value: Any) -> str:
    """Show a default value as it would be written in the file."""
    if value is MISSING:
        return "required"
    if value is None or value == "":
        return "none"
    if isinstance(value, bool | tuple):
        return f"`{json.dumps(value)}`"
    if isinstance(value, int | float):
        assert value == int(value)
        return f"`{int(value):_}`" if value >= 100_000 else f"`{int(value)}`"
    return f'`"{value}"`'


def _type(hint: Any, rules: tuple[object, ...] = ()) -> str:
    """Describe the values of a key. Return "" for any string."""
    origin = get_origin(hint)
    inner = get_args(hint)
    if hint == model.Name:
        return "name"
    if origin is Annotated:
        return _type(inner[0], rules + inner[1:])
    if origin in (Union, UnionType):
        return _type(next(arm for arm in inner if arm is not NoneType), rules)
    if origin is Literal:
        return ", ".join(map(_toml, inner))
    if origin is tuple:
        if get_origin(inner[0]) is tuple:  # pairs of a name and a value
            return "table"
        most = "".join(f" of up to {rule.high:,}" for rule in rules if isinstance(rule, Length))
        item = _type(inner[0])
        return f"list{most}: {item}" if item else f"list{most}"
    for rule in rules:
        match rule:
            case Between(low, high):
                excludes_low = any(isinstance(other, Fits) for other in rules)
                return f"{'up' if excludes_low else _number(low)} to {_number(high)}"
            case Length(low, high):
                return f"{'up' if low == 1 else low} to {high:,} characters"
            case Fits(wanted=wanted) | Parsed(wanted=wanted) if wanted:
                # What follows is advice or an example for the error message.
                return re.sub(r"\Aan? |\Athe name of an |;.*|, such as .*", "", wanted)
            case Parsed(takes=takes):
                return _type(takes)
            case Directory() | ExistingFile():
                return "path"
    return _TYPE_NAMES.get(hint, "")


@cache
def descriptions(shape: type) -> dict[str, str]:
    """Return the `#:` comment of each field of the dataclass `shape` that has one."""
    found = {}
    for base in filter(is_dataclass, reversed(shape.__mro__)):
        module = sys.modules[base.__module__]
        lines, statements = _parsed(module)
        (definition,) = (node for node in statements if getattr(node, "name", "") == base.__name__)
        for node in definition.body:
            end = start = node.lineno - 1
            while lines[start - 1].lstrip().startswith("#:"):
                start -= 1
            if start < end:
                text = " ".join(line.lstrip().removeprefix("#: ") for line in lines[start:end])
                for name in re.findall(r"(?<!\$)\{([A-Z_]+)\}", text):
                    text = text.replace(f"{{{name}}}", _number(getattr(module, name)))
                found[node.target.id] = text
    return found


@cache
def _parsed(module: Any) -> tuple[list[str], list[ast.stmt]]:
    source = inspect.getsource(module)
    return source.split("\n"), ast.parse(source).body


def rows(table: Table) -> dict[str, str]:
    """Return the Markdown row of each key of `table`."""
    hints = get_type_hints(table.shape, include_extras=True)
    described = descriptions(table.shape)
    found = {}
    for member in fields(table.shape):
        name = member.name
        if name in _NO_ROW.get(table.shape, ()) or (table.only and name not in table.only):
            continue
        assert name in described, f"{table.shape.__name__}.{name} needs a `#:` comment"
        description, _, computed = described[name].partition(" Default: ")
        default = computed or table.defaults.get(name) or _toml(member.default)
        kind = _type(hints[name])
        key = table.keys.get(name, name)
        # The key or its default may already show the type.
        is_plain = kind in ("boolean", "integer", "number", "list")
        is_obvious = kind in ("", key) or (is_plain and default.startswith("`"))
        label = f"`{key}`" if is_obvious else f"`{key}` ({kind})"
        found[key] = f"| {label} | {default} | {description} |\n"
    if len(found) <= SORTED_ABOVE:
        return found
    return dict(sorted(found.items(), key=lambda row: ("| required |" not in row[1], row[0])))


def _markdown(header: list[str], body: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, ["---"] * len(header), *body))


def _default_limits() -> str:
    limits = _limits_by_kind()
    body = []
    for kind, keys in _KINDS.items():
        unused = "fuel" if _agent(keys).is_native else "scratch_mb"
        body.append([kind, *("–" if name == unused else limits[name][kind] for name in limits)])
    return _markdown(["Kind", *(f"`{name}`" for name in limits)], body)


def _spend_aliases() -> str:
    body = [
        [f"`{key}`", ", ".join(f"`{alias}`" for alias in aliases)]
        for key, *aliases in agents.SPEND_KEYS.values()
        if aliases
    ]
    return _markdown(["Key", "Aliases"], body)


def _retired_keys() -> str:
    keys = defaultdict(list)
    for path in RETIRED:
        table, _, key = path.rpartition(".")
        header = f"[{table.replace('.*', '')}]"
        keys[f"`[{header}]`" if table.endswith("*") else f"`{header}`"].append(f"`{key}`")
    return _markdown(["Table", "Keys"], [[table, ", ".join(keys[table])] for table in keys])


def regenerated(page: str) -> str:
    """Return `page` with a current table after each `<!-- generated: NAME -->`."""
    header = _markdown(["Key", "Default", "Description"], [])
    made = {name: header + "".join(rows(table).values()) for name, table in tables().items()}
    made["default limits"] = _default_limits()
    made["spend aliases"] = _spend_aliases()
    made["retired keys"] = _retired_keys()
    differing = made.keys() ^ set(_GENERATED.findall(page))
    assert not differing, f"{PAGE.name} needs one `<!-- generated: NAME -->` for {differing}"
    return _GENERATED.sub(lambda old: f"<!-- generated: {old[1]} -->\n\n{made[old[1]]}", page)
