"""The code that the runner loads: a copy of an agent's source, and an environment for its lock."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from sandbox.agent_spec import AgentSpec

MODELS_SUFFIX: Final = ".tier2.hf"  # of a Hugging Face cache beside the main file


@dataclass(frozen=True, slots=True, weakref_slot=True)
class RunnerCode:
    """One version of an agent. Both folders are outside the node's home, and never change.

    They are not deleted while this object is referenced.

    Attributes:
        cid: The content ID of the source and the lock, which is what the owner approves.
        source: The copy of the source.
        main: The name of the module that defines `answer`.
        environment: The virtual environment. Its interpreter must never run outside the jail,
            because it executes the libraries' `.pth` files.
    """

    cid: str
    source: Path
    main: str
    environment: Path

    def model_variables(self) -> dict[str, str]:
        """Return the variables that make Hugging Face use the source's cache. This blocks."""
        cache = self.source / f"{self.main}{MODELS_SUFFIX}"
        return {"HF_HUB_CACHE": str(cache), "HF_HUB_OFFLINE": "1"} if cache.is_dir() else {}


class RunnerCodePort(Protocol):
    """Provides the code of agents that use the runner. It raises the same errors as `Runtime`."""

    async def cid(self, agent: AgentSpec) -> str:
        """Return the content ID of the agent's current source and lock."""

    async def copy(self, agent: AgentSpec) -> RunnerCode:
        """Copy the agent's current source and lock. The environment may not exist yet."""

    async def wait_installed(self, code: RunnerCode) -> None:
        """Return once the environment exists, which can take minutes after a restore."""
