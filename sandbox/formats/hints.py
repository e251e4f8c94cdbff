"""Mark the commands in a hint that have to be run on another machine.

The command line adds this node's `--home` and `-c` options to every command that it suggests, which
would be wrong for a command meant for another node. Hints cross the API and the mesh as plain
strings, so the mark has to be part of the text. This module both writes and recognizes it: build
such hints with `RunOn` or `run_on` instead of spelling out the prefix.
"""

import re
from enum import StrEnum
from typing import Final


def run_on(machine: str) -> str:
    """Return the prefix for a command that has to be run on `machine`.

    >>> f"{run_on('bob')} akshi-node status"
    'on bob, run: akshi-node status'
    """
    return f"on {machine}, run:"


class RunOn(StrEnum):
    """Prefixes for error hints, which say on which machine to run the suggested command."""

    OTHER_MACHINE = "on the other machine:"
    THAT_MACHINE = "on that machine:"
    REGISTRAR = "on the registrar:"
    A_MEMBER = "on a member:"
    EACH_MEMBER = "on each member:"
    AGENT_NODE = run_on("the agent's node")
    HOLDER_NODE = run_on("the holder's node")


# These forms occur in refusals that are stored, or sent by other releases.
_STORED_PREFIXES: Final = ("there:", r"on did:\S+:")
_ANY_MACHINE: Final = r"\b" + run_on(r'(?!this )[^,;"]{1,100}')
REMOTE_PREFIX_PATTERN: Final = "|".join(
    [*(re.escape(prefix.value) for prefix in RunOn), *_STORED_PREFIXES, _ANY_MACHINE]
)
