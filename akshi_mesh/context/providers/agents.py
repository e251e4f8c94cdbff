"""The features that run agents, and give them models, money and secrets."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.api.code_review import CodeReview
    from akshi_mesh.api.readiness import Lack
    from akshi_mesh.api.shapes import AgentInfo
    from akshi_mesh.storage.hold import AccessKind
    from sandbox.models.traits import ModelTraits
    from sandbox.ports import TaskRun
    from sandbox.rules.budget import Money, SpendPolicy
    from sandbox.runtimes.native.process import ProgramProcess
    from sync.tasks.label_bits import LabelBits

# Returns the text that is spoken in a recording. Raises OperatorError.
Transcriber = Callable[[bytes], Awaitable[str]]
# Whether payments are halted, and each agent's spending today.
SpentToday = tuple[bool, Sequence[tuple[str, "Money"]]]
# An embedding model's directory uses the model hub layout. The first file that exists is used.
ENCODER_FILES = ("model.onnx", "onnx/model_quantized.onnx", "onnx/model.onnx")
TOKENIZER_FILE = "tokenizer.json"


class Encoder(Protocol):
    """The text embedding model that is configured in [embeddings].

    `name` has a suffix after `#` that changes whenever the model's files change.
    """

    name: str

    def vectors(self, texts: Sequence[str]) -> list[list[float]]:
        """Return an embedding for each string. This call blocks."""


class ScheduledRuns(NamedTuple):
    """A schedule's `notify` setting, and the IDs of its recent tasks, newest first."""

    schedule: str  # AGENT or AGENT/NAME
    notify: str | None
    task_ids: tuple[bytes, ...]


class AgentsProvider(Protocol):
    """The agents of this node."""

    def infos(self) -> Sequence[AgentInfo]: ...
    def lacks_of(self, agent: str) -> Sequence[Lack]:
        """Return the missing prerequisites that the checks in `NodeHooks.needs` find."""

    def failures_of(self, agent: str) -> tuple[int, float]:
        """Return how many tasks have failed in a row, and the time of the last failure."""

    def calls_left(self, agent: str) -> dict[str, float]:
        """Return how many calls each capability with a rate limit may make now."""

    def code_of(self, agent: str) -> str:
        """Return the CID of the agent's code, or "" until it is known."""

    def capacity_of(self, agent: str) -> int:
        """Return how many tasks the agent runs concurrently."""

    def prefetch_capacity_of(self, agent: str) -> int:
        """Return `capacity_of`, plus the tasks that may wait because recent ones were short."""

    async def review(self, agent: str, package: Path, file: str | None, offset: int) -> CodeReview:
        """Compare a verified package with the code that `agent` runs, or read one of its files."""

    def is_configured(self, agent: str) -> bool:
        """Return whether `agent` was loaded from runtime.toml, at the start or since."""

    def has_records(self, agent: str) -> bool:
        """Return whether an agent with this name was installed here, and is not purged."""


class ProgramsProvider(Protocol):
    """The running processes of native agents."""

    def program_in(self, workspace: Path) -> ProgramProcess | None: ...
    async def end_in(self, workspace: Path) -> None:
        """Stop the process that uses `workspace`, and wait for it to exit."""


class LabelsProvider(Protocol):
    def bits_of(self, task_id: bytes) -> LabelBits | None:
        """Return the kinds of data that a running task has read, or None if it has no label."""


class WorkspaceProvider(Protocol):
    """The workspace of each conversation, by the conversation's `key`."""

    def directory_of(self, agent: str, key: bytes) -> Path | None:
        """Return the workspace's directory, which may not exist."""

    async def forget(self, key: bytes) -> bool:
        """Delete the workspace, or return False if it is in use."""


class TaskProvider(Protocol):
    def is_failure_seen(self, task_id: bytes) -> bool:
        """Return whether a command, page or program has recently fetched the task's failure."""

    def is_detached(self, subtask: bytes) -> bool:
        """Return whether a subtask's result will be posted, because its parent stopped waiting."""

    def confirm(self, task: TaskRun, sentence: str, quote: str) -> None:
        """Confirm a task's change to the owner; see `ConfirmationPort.confirm`."""


class ScheduleProvider(Protocol):
    """The schedules of this node's agents, including reminders."""

    def count(self) -> int: ...
    def runs(self) -> Sequence[ScheduledRuns]: ...
    def rules_by_agent(self) -> Mapping[str, str]:
        """Return a one-line description of each agent's configured schedules."""

    def creator_of(self, task_id: bytes) -> bytes | None:
        """Return the node that asked for the schedule which started a task, if there is one."""

    def describe_run(self, task_id: bytes) -> str:
        """Name the schedule that started a task, or return "" if none did."""


class ModelsProvider(Protocol):
    """The model routes of this node."""

    @property
    def names(self) -> Sequence[str]: ...
    @property
    def vector_model(self) -> str:
        """The embedding model that agents use, or ""."""

    def prompt_names(self) -> Sequence[str]:
        """Return the models that answer prompts."""

    def usual_names(self, agent: str) -> Sequence[str]:
        """Return the models that `agent` gets if it names none, in order."""

    async def traits(self, agent: str, name: str) -> ModelTraits:
        """Return the features of the model that `agent` gets when it requests `name`."""


class InferenceProvider(Protocol):
    def transcriber(self) -> Transcriber | None:
        """Return the transcription route, if the owner has added one."""

    def access_of_models(self) -> set[AccessKind]:
        """Return the kinds of access that a prompt could need."""

    def budget_of_peer(self, agent: str) -> SpendPolicy | None:
        """Return the budget of the account `agent`, under which a peer calls this node's models."""


class DocumentsProvider(Protocol):
    def progress(self, agent: str, /) -> str:
        """Return an agent's indexing progress, or "" if it is not a documents agent."""

    def is_own_agent(self, key: bytes, agent: str, /) -> bool:
        """Return whether this is a built-in documents agent, here or on an unrestricted device."""


class NoDocuments:
    """The default for a node without the assistant, where no agent counts as a documents agent."""

    def progress(self, _agent: str, /) -> str:
        return ""

    def is_own_agent(self, _key: bytes, _agent: str, /) -> bool:
        return False


class SpendProvider(Protocol):
    def spent_today(self) -> SpentToday: ...


class SecretsProvider(Protocol):
    async def keep(
        self,
        name: str,
        value: str,
        *,
        endpoint: str,
        agent: str,
        header: str | None = None,
        format: str | None = None,
    ) -> None:
        """Store a secret that the node obtained itself. Raises AkshiError on failure."""

    def has_secrets(self) -> bool: ...

    def missing(self, user: str) -> Iterable[Lack]:
        """Return the secrets that are bound to an agent or to `route.NAME`, and cannot be used."""
