"""The tools that change what an agent remembers about a user: `remember` and `forget`.

Nothing here depends on private facts, which only `recall` reads. The docstrings of the tool
functions are sent to the model.
"""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated

from akshi_assistant.node import call_node
from akshi_assistant.tools.base import Tool, tool_of
from akshi_assistant.tools.offers import Offers
from akshi_values import Json

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants


def tools(grants: Grants) -> list[Tool]:
    """Return `remember` and `forget`, if the task may use the memory."""
    if not grants.has_memory:
        return []
    if not grants.has_offers:
        return [_REMEMBER, _FORGET]
    intercept = partial(_offer_fact, Offers("remember"))
    return [replace(_REMEMBER, intercept=intercept), _FORGET]


def _offer_fact(offers: Offers, arguments: Json, reply: int) -> str:
    """Intercept a call to `remember`. See `Offers.instead_of`."""
    fact = " ".join(arguments["fact"].split())
    normalized = {"fact": fact, "private": arguments.get("private", False)}
    return offers.instead_of({"fact": fact}, reply, normalized)


def remember(fact: str, private: Annotated[bool, "only if the user says so"] = False) -> str:
    """Store one short fact or lasting preference of the user for later conversations."""
    call_node("remember-privately" if private else "remember", fact)
    return "Remembered privately." if private else "Remembered."


def forget(fact: str) -> str:
    """Delete a remembered fact, even one that you cannot see, given its main words."""
    if call_node("forget", fact):
        return "Forgotten."
    # No ordinary fact matched. The node does not reveal whether a private fact did.
    return "Done. If one private fact had these words, it is deleted. Earlier chats are unchanged."


_REMEMBER = replace(
    tool_of(remember, title=lambda _: "remembered a fact", is_atomic=True),
    is_trusted=True,
    shows_facts=True,
)
_FORGET = replace(tool_of(forget, title=lambda _: "forgot a fact", is_atomic=True), is_trusted=True)
