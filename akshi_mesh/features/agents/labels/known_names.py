"""Find a misspelt server, tool or peer in an entry of [agents.labels]."""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

_TOOL: Final = re.compile(r"call-tool ([^/]+)/(\S+)")
_PEER: Final = re.compile(r"(?:peer:|client:|send )(?!@|did:)([^/]+)")


@dataclass(frozen=True, slots=True)
class KnownNames:
    """The names that the entries of an agent can mean.

    Attributes:
        tools: by server; none if the node has not seen them yet.
        peers: None in a fleet, whose members have no list here.
    """

    agent: str
    tools: Mapping[str, Collection[str]]
    peers: Collection[str] | None

    def why_unknown(self, entry: str) -> str:
        """Return which name in a well-formed entry is unknown, or an empty text."""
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
