"""The agents that come with the node: `builtin = "NAME"` in runtime.toml.

Each is a folder here with an `agent.py`. It runs in the sandbox like any Python agent, and the node
never imports it. Its code is that of the installed package, so it changes with an upgrade, and
nobody approves it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from identity.trust import Capability

FOLDER: Final = Path(__file__).parent
ASSISTANT: Final = "assistant"
PYTHON: Final = "python"
PYTHON_ADDRESS: Final = f"self/{PYTHON}"  # an assistant that may ask it has the tool `run_python`


@dataclass(frozen=True, slots=True)
class Builtin:
    """What the node must know about one of its own agents.

    Attributes:
        needs: the capabilities without which it cannot work, each with what it does with it.
        limits: its defaults for [agents.limits], where they differ from those of other agents.
    """

    description: str
    needs: Mapping[Capability, str]
    limits: tuple[tuple[str, float], ...] = ()


BUILTINS: Final[Mapping[str, Builtin]] = {
    ASSISTANT: Builtin(
        "Talks with you, and uses the tools that you give it.",
        {Capability.INFERENCE: "ask your model", Capability.MCP: "use the tools that you add"},
    ),
    "documents": Builtin(
        "Answers from your documents, and names its sources.",
        {
            Capability.FILESYSTEM: "read your documents",
            Capability.DATABASE: "keep an index of them",
            Capability.INFERENCE: "show passages to your model",
        },
        # It reads for up to ten minutes, and reports its progress only between two pages.
        limits=(("fuel", 10**13), ("wall_clock_s", 300.0), ("database_mb", 2_048)),
    ),
    PYTHON: Builtin(
        "Runs the Python that you send, without any right, and returns what it prints.",
        {},
        # Its code is a model's, so a loop that makes host calls must end, too.
        limits=(("renews_fuel", False), ("renews_clock", False)),
    ),
}
