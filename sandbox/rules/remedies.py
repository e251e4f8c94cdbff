"""Builds the command that would allow a refused call.

An agent or peer may control the values in a refusal, so every value is validated here. At worst,
the command names a different permission than the one refused. It can never do anything other than
grant a permission.
"""

import re
import shlex
from dataclasses import dataclass
from typing import Final

from identity.trust import Capability
from sandbox.errors import MalformedInput, MissingRight
from sandbox.rules.endpoint import Url
from sandbox.rules.names import NAME_PATTERN

BUDGET: Final = "spend"  # the configuration section that an agent without a budget is missing
PLACEHOLDERS: Final = {"a2a": ":NODE/AGENT", "filesystem": ":DIRECTORY", "http_fetch": ":HOST"}
_CAPABILITIES: Final = frozenset(Capability)
_PLAIN_TARGET: Final = re.compile(r"(?:[A-Z]{3,7} )?[\w.:/@\[\]-]{1,300}", re.ASCII)
_PLAIN_CAP: Final = re.compile(r"(\w{1,32})(?::[\w.:/-]{1,300})?", re.ASCII)


@dataclass(frozen=True, slots=True)
class MissingTrust:
    """The permissions that a task's sender is missing on the agent's node.

    Attributes:
        caps: The `--cap` values that the sender needs in order to use all of the agent's features.
        caps_of_call: The `--cap` values for the refused call alone, or empty if equal to `caps`.
        lacks_agent: The sender may not send tasks to the agent.
        lacks_money: The agent spends money, and the sender was not given a daily budget.
    """

    caps: tuple[str, ...]
    caps_of_call: tuple[str, ...] = ()
    lacks_agent: bool = False
    lacks_money: bool = False


def allow_command(missing: MissingRight | None) -> str:
    """Return the command that grants an agent the narrowest permission for a refused call.

    Return "" if `missing` is None or invalid.

    >>> allow_command(MissingRight("x", "http_fetch", "GET https://a.org", "endpoints"))
    "akshi-node agents allow x 'http_fetch:GET a.org'"
    """
    if missing is None or missing.capability not in _CAPABILITIES:
        return ""
    if not NAME_PATTERN.fullmatch(agent := missing.agent):
        return ""
    if missing.capability == Capability.MCP:
        return f"akshi-node mcp add NAME --agent {agent} -- COMMAND"
    if missing.section == BUDGET:
        return f"akshi-node agents allow {agent} --budget AMOUNT"
    target = missing.target if _PLAIN_TARGET.fullmatch(missing.target) else ""
    command = f"akshi-node agents allow {agent} {shlex.quote(_right(missing.capability, target))}"
    return f"{command} --write" if missing.key == "writable" else command


def _right(capability: str, target: str) -> str:
    """Return the `agents allow` argument that would grant `capability` for `target`.

    Any part of the target that is unknown becomes a placeholder for the user to fill in.
    """
    word = target.rpartition(" ")[2]
    if capability == Capability.HTTP_FETCH and target:
        return f"{capability}:{endpoint_rule(target)}"
    names_journal = capability == Capability.JOURNAL and NAME_PATTERN.fullmatch(word)
    if names_journal or (capability == Capability.A2A and word):
        return f"{capability}:{word}"
    if capability == Capability.FILESYSTEM and word.startswith("/"):
        # The agent knows only the last part of the directory's path.
        return f"{capability}:PATH/{word.rpartition('/')[2]}"
    return capability + PLACEHOLDERS.get(capability, "")


def endpoint_rule(target: str) -> str:
    """Convert a request such as `GET https://example.org` to an endpoint rule that allows it."""
    method, _, origin = target.partition(" ")
    try:
        private = "private " if Url.parse(origin).needs_private else ""
    except MalformedInput:  # the gate has already parsed it
        private = ""
    return f"{private}{method} {origin.removeprefix('https://')}"


def cap_options(option: str, caps: tuple[str, ...]) -> list[str]:
    """Return `option` with each of the capabilities in `caps` that is valid and safe in a shell."""
    found = filter(None, map(_PLAIN_CAP.fullmatch, caps))
    return list(dict.fromkeys(f"{option} {cap[0]}" for cap in found if cap[1] in _CAPABILITIES))


def trust_command(
    missing: MissingTrust | None, sender: str, agent: str, *, for_one_call: bool = False
) -> str:
    """Return the `trust add` command that grants `sender` the missing permissions, or "".

    With `for_one_call`, only grant what the refused call needs.

    >>> trust_command(MissingTrust(("mcp:a-b", "mcp:$(x)")), "B", "x")
    'akshi-node trust add B --cap mcp:a-b'
    """
    if missing is None:
        return ""
    if for_one_call and missing.caps_of_call:
        missing = MissingTrust(missing.caps_of_call)
    caps = cap_options("--cap", missing.caps)
    allow = [f"--allow a2a:{agent}"] if missing.lacks_agent else []
    money = ["--budget AMOUNT/day"] if missing.lacks_money else []
    return " ".join([f"akshi-node trust add {sender}", *allow, *caps, *money]) if caps else ""
