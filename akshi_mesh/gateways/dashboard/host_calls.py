"""Summarize audit records as host calls, for tables and timelines."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final, Literal

from akshi_mesh.feature import HAS_ASSISTANT
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.gateways.dashboard.fault_codes import without_codes
from sandbox.capabilities import DECLARATIONS, FUNCTIONS
from sandbox.capabilities.base import Effect, HostCall
from sandbox.capabilities.database import QueryDatabase
from sandbox.capabilities.mcp import ALL_SERVERS, ShowTools
from sandbox.rules.data_folders import MOUNT_FUNCTION
from sandbox.rules.postgres_admission import USE_FUNCTION

CAPABILITY_NAMES: Final[dict[str, str]] = {
    name: declared.title for name, declared in DECLARATIONS.items()
}


class _UsePostgres(QueryDatabase):
    """Describes a task's admission to a PostgreSQL database, which no guest calls by name."""

    past_tense = "used a PostgreSQL database"
    effect = Effect.OUTSIDE


def _assistant_functions() -> dict[str, type[HostCall]]:
    if not HAS_ASSISTANT:
        return {}
    from sandbox.assistant.calls.routes import GUARDED_FUNCTIONS

    return GUARDED_FUNCTIONS


_SHOWN: Final[dict[str, type[HostCall]]] = (
    FUNCTIONS
    | _assistant_functions()
    # A task with mounts counts as reading those folders.
    | {MOUNT_FUNCTION: FUNCTIONS["filesystem.read-file"], USE_FUNCTION: _UsePostgres}
)
DOES: Final = {name: call.past_tense for name, call in _SHOWN.items() if call.past_tense}
DOES["step.begin"] = "began a step"  # it has no effect, but is audited
Mark = Literal["call", "effect", "no", "asked"]
# A call's outcome comes from its latest audit record. Events not listed here are ignored.
_VERDICTS: Final[dict[str, tuple[str, str]]] = {  # event: (status style, label)
    "allowed": ("fine", "allowed"),
    "done": ("fine", "done"),
    "failed": ("warn", "failed"),
    "unknown": ("warn", "outcome unknown"),
    "refused": ("bad", "refused"),
    "denied": ("bad", "denied"),
    "expired": ("bad", "no answer"),
    "withdrawn": ("warn", "withdrawn"),
    "asked": ("you", "waiting for you"),
    "approved": ("fine", "allowed by a person"),
}
_ANSWERS: Final = frozenset({"denied", "expired", "withdrawn"})
_PURPOSES: Final = {
    "memory": "use its memory",
    "postgres": "use a PostgreSQL database",
    "schedule": "use schedules",
} | {name.replace("_", "-"): declared.purpose for name, declared in DECLARATIONS.items()}
_NOTE_WRITES: Final = frozenset(
    name
    for name, call in _SHOWN.items()
    if name.startswith("filesystem.") and call.effect is not Effect.READ
)


def act(function: str) -> str:
    """Return a verb phrase that describes a host function, to follow "to" or "wants to"."""
    if function in _NOTE_WRITES:
        return "write notes"
    return _PURPOSES.get(function.partition(".")[0], f"use {function}")


def has_happened(line: AuditLine) -> bool:
    """Return whether the call of an audit record has taken place.

    A call with an outside effect is allowed first, and may still fail. A read has no later record.
    """
    function = _SHOWN.get(line["function"])
    is_final = function is not None and function.effect is not Effect.OUTSIDE
    return line["event"] == "done" or (line["event"] == "allowed" and is_final)


def describe_call(function: str, *, has_happened: bool) -> str:
    """Describe a host call in the past tense if it happened, otherwise as an infinitive.

    >>> describe_call("journal.append", has_happened=True)
    'wrote into its journal'
    >>> describe_call("journal.append", has_happened=False)
    'to use its journal'
    """
    return DOES[function] if has_happened and function in DOES else f"to {act(function)}"


@dataclass(frozen=True, slots=True)
class ShownCall:
    """A host call, or a group of identical calls, prepared for display."""

    at_ms: int
    task_id: str
    agent: str
    function: str
    capability: str  # its display name; empty if the function needs none
    what: str  # the call's target, or the reason it was refused
    kind: str  # the style of the status badge, such as "fine" or "bad"
    verdict: str  # the text of the status badge, such as "refused"
    mark: Mark
    count: int = 1
    by_person: bool = False  # a user approved the call

    @property
    def does(self) -> str:
        """A human-readable description of the call."""
        return describe_call(self.function, has_happened=self.kind == "fine").removeprefix("to ")


def host_calls(lines: Iterable[AuditLine]) -> list[ShownCall]:
    """Combine audit records into one entry per call that an agent made to the node.

    The entries are ordered by each call's first record.
    """
    found: dict[tuple[str, int | str], ShownCall] = {}
    for line in lines:
        function = _SHOWN.get(line["function"])
        if line["event"] not in _VERDICTS or function is None:
            continue
        if function.effect is Effect.NONE and line["event"] != "refused":
            continue  # such as reading the clock
        # Identical refusals are coalesced into one record with the first call's number.
        number = line["number"] if line["task_id"] and line["number"] >= 0 else f"#{line['seq']}"
        key = (line["task_id"], number)
        call = _call(line)
        before = found.get(key)
        if before is not None and before.kind == "bad" and line["code"].startswith("approval-"):
            continue  # this refusal only repeats the answer
        if before is not None:
            keeps_target = call.kind == "fine" or (line["event"] in _ANSWERS and before.what)
            call = replace(
                call,
                at_ms=before.at_ms,
                what=before.what if keeps_target else call.what or before.what,
                by_person=before.by_person or before.verdict == _VERDICTS["approved"][1],
            )
        found[key] = call
    return list(found.values())


def _target_of(line: AuditLine) -> str:
    if line["function"] == ShowTools.name and line["detail"] == ALL_SERVERS:
        return "all its servers"
    if line["detail"] == line["function"]:
        return ""
    detail = line["detail"].removeprefix(f"{line['function']} ")
    return without_codes(detail) if line["event"] == "refused" else detail


def _call(line: AuditLine) -> ShownCall:
    function = _SHOWN[line["function"]]
    kind, verdict = _VERDICTS[line["event"]]
    mark: Mark = "call" if function.effect in {Effect.NONE, Effect.READ} else "effect"
    if kind == "bad" or line["event"] in ("failed", "withdrawn"):
        mark = "no"
    elif line["event"] == "asked":
        mark = "asked"
    return ShownCall(
        line["at_ms"],
        line["task_id"],
        line["agent"],
        line["function"],
        CAPABILITY_NAMES[function.capability] if function.capability else "",
        _target_of(line),
        kind,
        verdict,
        mark,
        line["count"],
    )
