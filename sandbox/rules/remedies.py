"""Find the command that answers a refusal, in the words of that refusal.

An agent or a peer may have written those words. So a command is made only of what is checked here:
it can name another right than was refused, but never do anything else than give one.
"""

import re
import shlex
from typing import Final

from identity.trust import Capability
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url, why_not_public
from sandbox.rules.names import NAME_PATTERN

WORDS_CHARS_MAX: Final = 2_000  # the end of a traceback
_CAPABILITIES: Final = frozenset(Capability)
_NO_CAPABILITY: Final = re.compile(
    r"agent (\S{1,64}) has no capability (\w{1,32})\b"
    r"(?: \(for ((?:[A-Z]{3,7} )?[\w.:/@\[\]-]{1,300})\))?",
    re.ASCII,
)
_NO_BUDGET: Final = "no_budget_configured: the agent has no [agents.spend]"
_NOT_LISTED: Final = re.compile(
    r"((?:[A-Z]{3,7} )?[\w.:/@\[\]-]{1,300}) is not in \[agents\.(peers|endpoints|filesystem)\]"
    r" allowed of agent ([\w.-]{1,64})",
    re.ASCII,
)
_CAP_OPTION: Final = re.compile(r"--cap '?((\w{1,32})(?::[\w.:/-]{1,300})?)'?(?:\s|$)", re.ASCII)
_LISTS: Final = {"peers": "a2a", "endpoints": "http_fetch", "filesystem": "filesystem"}
PLACEHOLDERS: Final = {"a2a": ":NODE/AGENT", "filesystem": ":DIRECTORY", "http_fetch": ":HOST"}


def allow_command(why: str, agent: str) -> str:
    """Return the command that gives `agent` the narrowest right for a refused call, or nothing.

    >>> allow_command("GET https://a.org is not in [agents.endpoints] allowed of agent x", "x")
    "akshi-node agents allow x 'http_fetch:GET a.org'"
    """
    why, right = why[-WORDS_CHARS_MAX:], ""
    if (found := _NO_CAPABILITY.search(why)) and found[1] == agent and found[2] in _CAPABILITIES:
        if found[2] == Capability.MCP:
            return f"akshi-node mcp add NAME --agent {agent} -- COMMAND"
        right = _right(found[2], found[3] or "")
    elif " is not in [agents." in why and (found := _NOT_LISTED.search(why)) and found[3] == agent:
        right = _right(_LISTS[found[2]], found[1])
    elif _NO_BUDGET in why and NAME_PATTERN.fullmatch(agent):
        return f"akshi-node agents allow {agent} --budget AMOUNT"
    if not right or not NAME_PATTERN.fullmatch(agent):
        return ""
    return f"akshi-node agents allow {agent} {shlex.quote(right)}"


def _right(capability: str, target: str) -> str:
    """Return the right for the target of a refusal; with a placeholder if that is not known."""
    word = target.rpartition(" ")[2]
    if capability == Capability.HTTP_FETCH and target:
        return f"{capability}:{endpoint_rule(target)}"
    if capability == Capability.A2A and word:
        return f"{capability}:{word}"
    if capability == Capability.FILESYSTEM and word.startswith("/"):
        # The agent knows only the last part of the directory's path.
        return f"{capability}:PATH/{word.rpartition('/')[2]}"
    return capability + PLACEHOLDERS.get(capability, "")


def endpoint_rule(target: str) -> str:
    """Return the rule for a method and an origin, such as ``GET example.org``."""
    method, _, origin = target.partition(" ")
    try:
        address = Url.parse(origin).address
    except MalformedInput:  # the gate has read it before
        address = None
    private = "private " if address is not None and why_not_public(address) else ""
    return f"{private}{method} {origin.removeprefix('https://')}"


def trust_command(why: str, sender: str, agent: str, *, for_one_call: bool = False) -> str:
    """Return the command that lets the tasks of `sender` use what a refusal names, or nothing.

    A refusal names all that the agent uses. `for_one_call` takes only what the refused call needs.

    >>> trust_command("no here; akshi-node trust add B --cap 'mcp:a-b' --cap mcp:$(x)", "B", "x")
    'akshi-node trust add B --cap mcp:a-b'
    """
    start = f"akshi-node trust add {sender}"
    _, found, rest = why[-WORDS_CHARS_MAX:].partition(f" here; {start} ")
    if for_one_call and (alone := rest.partition(" (for this call alone: ")[2]):
        rest = alone.partition(")")[0]
    options = _CAP_OPTION.findall(rest.partition(" (")[0])
    caps = dict.fromkeys(cap for cap, kind in options if kind in _CAPABILITIES)
    if not found or not caps:
        return ""
    allow = [f"--allow a2a:{agent}"] if rest.startswith("--allow ") else []
    money = ["--spend AMOUNT/day"] if "--spend " in rest else []
    return " ".join([start, *allow, *(f"--cap {cap}" for cap in caps), *money])
