"""Mark the commands in a hint that have to be run on another machine.

The command line adds this node's `--home` and `-c` options to every command that it suggests, which
would be wrong for a command meant for another node. Hints cross the API and the mesh as plain
strings, so the mark has to be part of the text. This module both writes and recognizes it: build
such hints with `RunOn` or `run_on` instead of spelling out the prefix.
"""

import re
from enum import StrEnum
from typing import Final

PREFIX_CHARS_MAX: Final = 1_024  # leaves room for a list of machines' names


def run_on(machine: str) -> str:
    """Return the prefix for a command that has to be run on `machine`.

    >>> f"{run_on('bob')} akshi-node status"
    'on bob, run: akshi-node status'
    >>> ends_with_remote_prefix(run_on("ann, bob"))
    True
    """
    # A comma would end the clause in which `ends_with_remote_prefix` looks for the machine.
    return f"on {machine.replace(', ', ' and ')}, run:"


class RunOn(StrEnum):
    """Prefixes for error hints, which say on which machine to run the suggested command."""

    OTHER_MACHINE = "on the other machine:"
    THAT_MACHINE = "on that machine:"
    REGISTRAR = "on the registrar:"
    A_MEMBER = "on a member:"
    EACH_MEMBER = "on each member:"
    AGENT_NODE = run_on("the agent's node")
    HOLDER_NODE = run_on("the holder's node")


def ends_with_remote_prefix(text: str) -> bool:
    """Return whether a command that follows `text` is meant for another machine.

    >>> [ends_with_remote_prefix(f"then {run_on(name)} ") for name in ("bob", "this machine")]
    [True, False]
    """
    text = text[-PREFIX_CHARS_MAX:].removesuffix(" ")
    # "there:" and "on DID:" occur in refusals that are stored, or sent by other releases.
    before, _, last_word = text.rpartition(" ")
    is_did = before.endswith("on") and last_word.startswith("did:") and last_word.endswith(":")
    if is_did or text.endswith((*RunOn, "there:")):
        return True
    opening, closing = run_on("\0").split("\0")
    if not text.endswith(closing):
        return False
    clause = re.split(r'[,;"(\n]', text.removesuffix(closing))[-1]
    machines = f" {clause}".split(f" {opening}")[1:]
    return any(not machine.startswith("this ") for machine in machines)
