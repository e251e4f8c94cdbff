"""Context IDs of the conversations that an agent has with another agent on its owner's behalf.

A conversation's key normally includes the delegation chain, so only the agent that started it can
reach it. These conversations belong to the sending node instead, which lets the owner check out,
forward and delete them. See docs/spec/tasks.md, "Delegated conversations".
"""

import re
from collections.abc import Sequence
from typing import Final

from sync.tasks.device_context import DeviceContext

_DELEGATED_NAME: Final = re.compile(r".+-[0-9a-f]{12}")
_CLIENT: Final = "/client."  # an API client chooses its own context IDs


def delegated_name(agent: str, digest: bytes) -> str:
    """Return the context ID for a new conversation that `agent` starts for the owner.

    >>> delegated_name("assistant", bytes(range(32)))
    'assistant-000102030405'
    """
    return f"{agent}-{digest[:6].hex()}"


def is_delegated_name(context_id: str | None) -> bool:
    """Return whether `context_id` has the form that `delegated_name` returns."""
    return context_id is not None and _DELEGATED_NAME.fullmatch(context_id) is not None


def is_delegated_elsewhere(context_id: str) -> bool:
    """Return whether `context_id` names a conversation that another device's agent started.

    The owner learns its name from a chat with that agent, so this node may have no record of it.
    """
    context = DeviceContext.parse(context_id)
    return context is not None and is_delegated_name(context.name)


def is_from_client(chain: Sequence[str]) -> bool:
    """Return whether an API client sent a task itself, rather than through an agent."""
    return bool(chain) and _CLIENT in chain[-1]


def is_for_owner(context_id: str | None, chain: Sequence[str]) -> bool:
    """Return whether an agent sent a task in a conversation that belongs to its node's owner."""
    is_from_agent = bool(chain) and not any(_CLIENT in hop for hop in chain)
    return is_from_agent and is_delegated_name(context_id)
