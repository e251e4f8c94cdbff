"""Detect misspelled server, tool and peer names in [agents.labels] entries."""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

_TOOL: Final = re.compile(r"call-tool ([^/]+)/(\S+)")
_PEER: Final = re.compile(r"(?:peer:|client:|send )(?!@|did:)([^/]+)")


@dataclass(frozen=True, slots=True)
class KnownNames:
    """The MCP server, tool and peer names used to detect typos in an agent's label rules.

    Attributes:
        tools: tool names by server; empty for a server whose tools are not known yet.
        peers: the peers' names. None if this node is in a fleet, because fleet members are not
            listed locally.
    """

    agent: str
    tools: Mapping[str, Collection[str]]
    peers: Collection[str] | None

    def why_unknown(self, entry: str) -> str:
        """Return a warning if a label rule names an unknown MCP server, tool or peer, else ""."""
        if found := _TOOL.match(entry):
            server, tool = found.groups()
            if tools := self.tools.get(server):
                return _why_missing(f"{server} has no tool", tool, tools)
            return _why_missing(f"{self.agent} has no server", server, self.tools)
        if (found := _PEER.match(entry)) and self.peers is not None:
            return _why_missing("this node has no peer", found[1], ["self", *self.peers])
        return ""


def _why_missing(start: str, name: str, known: Collection[str]) -> str:
    if name in known:
        return ""
    close = get_close_matches(name, known, n=1)
    return f"{start} {name!r}" + (f"; did you mean {close[0]!r}?" if close else "")
