"""The `inference` capability: call a language model.

Start with `ask_model.py`, the host function; `parsing.py` has the format of its argument. The node
never acts on the response: the guest runs any tool calls in it, with its own permissions.
"""

from collections.abc import Sequence
from typing import Final

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import Declaration
from sandbox.capabilities.inference.ask_model import AskModel


def covers(agent: AgentSpec) -> Sequence[str]:  # noqa: ARG001 - all agents may use the same routes
    """Describe which models the agent may use, for display."""
    return ("the routes of [router]",)


DECLARATION: Final = Declaration(
    title="Models",
    purpose="ask a model",
    functions=(AskModel,),
    risks={
        "local": "low",  # the prompt stays on this machine
        "remote": "medium",
        "paid": "medium",
        "prompt": "low",
        "model": "low",
        "max_tokens": "low",
        "temperature": "low",
        "stop": "low",
        "images": "low",
        "tools": "low",  # only definitions; each call is checked under its own capability
        "schema": "low",
        "embed": "low",
    },
    covers=covers,
)
