"""Say in one word whether an agent that runs is able to work. Other nodes learn only that word."""

from typing import TYPE_CHECKING, Final, Literal, TypedDict

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import AgentInfo

FAILING: Final = "failing"
FAILURES_IN_ROW: Final = 3  # from which on an agent is failing; fewer may be the tasks' own fault
UNABLE: Final = ("no-model", "no-secret", "no-folder", "no-server")


class Lack(TypedDict):
    """Something that an agent needs and does not have; `hint` says what helps."""

    state: Literal["no-model", "no-secret", "no-folder", "no-server"]
    why: str
    hint: str


def lacks_of(agent: "AgentInfo") -> list[Lack]:
    """Return what an agent lacks, unless it does not run anyway."""
    is_running = agent["state"] in {"starting", "ready"}
    return agent.get("lacks", []) if is_running else []  # release 0.2 does not tell


def readiness(agent: "AgentInfo") -> str:
    """Return the state of an agent; for one that runs in vain, a word of UNABLE or FAILING."""
    if lacks := lacks_of(agent):
        return lacks[0]["state"]
    is_failing = agent["state"] == "ready" and agent.get("failed_in_row", 0) >= FAILURES_IN_ROW
    return FAILING if is_failing else agent["state"]


def in_words(state: str) -> str:
    """Return a word of UNABLE or FAILING as a part of a sentence.

    >>> in_words("no-model")
    'lacks its model'
    """
    return "its last tasks have failed" if state == FAILING else f"lacks its {state[3:]}"
