"""Summarize an agent's readiness as a single status. Peers see only that status."""

from typing import TYPE_CHECKING, Final, Literal, TypedDict

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import AgentInfo

FAILING: Final = "failing"
# Consecutive failures that mark an agent as failing. Fewer may be caused by bad tasks.
FAILURES_IN_ROW: Final = 3
UNABLE: Final = ("no-model", "no-secret", "no-folder", "no-server")


class Lack(TypedDict):
    """A missing prerequisite of an agent, with a `hint` on how to provide it."""

    state: Literal["no-model", "no-secret", "no-folder", "no-server"]
    why: str
    hint: str


def lacks_of(agent: AgentInfo) -> list[Lack]:
    """Return an agent's missing prerequisites, or an empty list if it is not running."""
    is_running = agent["state"] in {"starting", "ready"}
    return agent["lacks"] if is_running else []


def readiness(agent: AgentInfo) -> str:
    """Return the status to display for an agent.

    If a prerequisite is missing, the status names it, as in "no-model". If the agent is ready but
    several tasks in a row have failed, the status is `FAILING`. Otherwise it is `agent["state"]`.
    """
    if lacks := lacks_of(agent):
        return lacks[0]["state"]
    is_failing = agent["state"] == "ready" and agent.get("failed_in_row", 0) >= FAILURES_IN_ROW
    return FAILING if is_failing else agent["state"]


def describe_readiness(state: str) -> str:
    """Turn a problem status from `readiness` into a phrase for use in a message.

    >>> describe_readiness("no-model")
    'lacks its model'
    """
    return "its last tasks have failed" if state == FAILING else f"lacks its {state[3:]}"
