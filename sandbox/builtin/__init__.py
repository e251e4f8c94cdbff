"""The built-in agents, selected with `builtin = "NAME"` in runtime.toml.

Each agent is a package with an `agent.py`, which runs in the sandbox like any other Python agent
and is never imported by the node. The code is part of the installed release, so it changes with
upgrades and does not need the owner's approval.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from identity.trust import Capability
from sandbox.rules.time_zone import LOCAL

FOLDER: Final = Path(__file__).parent
ASSISTANT: Final = "assistant"
DOCUMENTS: Final = "documents"
PYTHON: Final = "python"
RESEARCH: Final = "research"
# An assistant that may call this agent gets the `run_python` tool.
PYTHON_ADDRESS: Final = f"self/{PYTHON}"


@dataclass(frozen=True, slots=True)
class Builtin:
    """The metadata of a built-in agent.

    Attributes:
        needs: The required capabilities, each with a description of what it is used for.
        limits: Overrides of the default [agents.limits].
        settings: Overrides of the other defaults of [[agents]].
    """

    description: str
    needs: Mapping[Capability, str]
    limits: tuple[tuple[str, float], ...] = ()
    settings: tuple[tuple[str, bool | str], ...] = ()

    @property
    def has_labels(self) -> bool:
        """Whether the agent has labels unless it says `labels = false`: a model steers it."""
        return Capability.INFERENCE in self.needs


BUILTINS: Final[Mapping[str, Builtin]] = {
    ASSISTANT: Builtin(
        "Talks with you, and uses the tools that you give it.",
        {Capability.INFERENCE: "ask your model", Capability.MCP: "use the tools that you add"},
        settings=(
            ("timezone", LOCAL),
            ("grant_tools", True),
            ("long_jobs", True),
            ("show_steps", True),
            ("summarize", True),
        ),
    ),
    DOCUMENTS: Builtin(
        "Answers from your documents, and names its sources.",
        {
            Capability.FILESYSTEM: "read your documents",
            Capability.DATABASE: "keep an index of them",
            Capability.INFERENCE: "show passages to your model",
        },
        # Indexing runs for up to ten minutes, and reports progress only between pages.
        limits=(("fuel", 10**13), ("wall_clock_s", 300.0), ("database_mb", 2_048)),
    ),
    RESEARCH: Builtin(
        "Answers one question from the public web, and lists its sources.",
        {Capability.INFERENCE: "ask your model", Capability.HTTP_FETCH: "read public web pages"},
        # Pages and PDFs pass through its memory on their way to the document reader.
        limits=(("memory_mb", 256),),
    ),
    PYTHON: Builtin(
        "Runs the Python that you send, without any right, and returns what it prints.",
        {},
        # A model writes the code, so even a loop that keeps making host calls must time out.
        limits=(("renews_fuel", False), ("renews_clock", False)),
    ),
}
