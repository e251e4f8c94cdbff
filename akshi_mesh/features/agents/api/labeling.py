"""Operations on an agent's data-flow labels, and on the rules in [agents.labels]."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done
from akshi_mesh.features.agents.api.timeouts import INSTALL_S

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import AgentService, StoppedAgents

ASK_LESS_EFFECT: Final = (
    "It then changes notes and reminders at once, and shows you each change to undo. A web "
    "question or a fact that was written from your words alone needs no approval."
)
ASK_LESS_COST: Final = (
    "The cost: text injected into a web page can make a visible, reversible change to your notes "
    "and reminders. Leave this off if other people share the notes folder."
)


@dataclass(frozen=True, slots=True)
class ShownLabel:
    """A data-flow label, which records where a task's or an agent's data came from.

    `outside` lists the untrusted sources, and `private` lists the sources of private data.
    """

    outside: tuple[str, ...]
    private: tuple[str, ...]

    def in_words(self) -> str:
        """Return the label's untrusted and private sources as one human-readable line."""
        kinds = {"outside": self.outside, "private": self.private}
        named = [f"{kind}: {', '.join(sources)}" for kind, sources in kinds.items() if sources]
        return "; ".join(named) or "clean"


@dataclass(frozen=True, slots=True)
class WayStep:
    """One step in a task's data-flow history: it read from a new source, or needed approval.

    Attributes:
        what: a description of the step, such as the call that the task made.
        added: the untrusted and private sources that the step exposed the task to.
        place: the destination for which the call needed approval, or empty.
    """

    what: str
    added: ShownLabel
    place: str

    def in_words(self) -> str:
        """Return a human-readable description of the call's effect."""
        return f"needed approval for {self.place}" if self.place else self.added.in_words()


@dataclass(frozen=True, slots=True)
class LabelledTask:
    """The untrusted and private data that a task has been exposed to.

    `label` lists the sources. `way` lists the steps that read from those sources or needed approval
    because of them, oldest first.
    """

    label: ShownLabel
    way: tuple[WayStep, ...]


@dataclass(frozen=True, slots=True)
class LabelledStore:
    """One of an agent's data stores, and the untrusted and private sources of its contents.

    `name` is `journal`, `database` or `mcp:SERVER`.
    """

    name: str
    label: ShownLabel


@dataclass(frozen=True, slots=True)
class AgentLabels:
    """An agent's data-flow rules from [agents.labels], and the labels on its stored data.

    Attributes:
        trusted: the sources whose content is trusted.
        public: the sources that hold no private data.
        allow: rules for calls that need no approval.
        worlds: for each MCP server with network access, what it can reach (its `world` setting).
        sources: the agent's directories and offline MCP servers, which the owner may want to
            mark as trusted.
        ask_less: changes that can be undone, and calls written from the owner's words alone, need
            no approval.
    """

    agent: str
    is_on: bool
    trusted: tuple[str, ...]
    public: tuple[str, ...]
    allow: tuple[str, ...]
    worlds: dict[str, str]
    stores: tuple[LabelledStore, ...]
    sources: tuple[str, ...] = ()
    ask_less: bool = False


operations = Operations("agents")


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def labels(agents: StoppedAgents, agent: str) -> AgentLabels:
    """Return an agent's label rules and the labels on its stores."""
    from akshi_mesh.features.agents.changes import labels

    return labels.shown(agents, await agents.local.run(lambda node: node.spec(agent)))


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def set_labels(agents: StoppedAgents, agent: str, *, on: bool) -> Done:
    """Add an agent's [agents.labels] table, or replace it and its rules with `labels = false`."""
    from akshi_mesh.features.agents.changes import labels

    return await agents.local.run(labels.switch, agent, on=on)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def label_for_secret(
    agents: StoppedAgents, hosts: Sequence[str], *, agent: str | None = None
) -> list[str]:
    """Turn labels on for the deployed agents whose first private source is a new secret's host.

    `secrets.set` calls this. `agent` is the only one that gets the secret. Returns their names.
    """
    from akshi_mesh.features.agents.changes import labels
    from akshi_mesh.features.agents.default_labels import are_labels_due

    names = [
        spec.name
        for spec in agents.specs.values()
        if agent in (None, spec.name) and are_labels_due(spec, hosts)
    ]
    return await agents.local.run(labels.turn_on_for_secret, names) if names else []


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def change_labels(
    agents: StoppedAgents,
    agent: str,
    *,
    trusted: Sequence[str] = (),
    public: Sequence[str] = (),
    allow: Sequence[str] = (),
    remove: Sequence[str] = (),
    only: str | None = None,
    ask_less: bool | None = None,
) -> Done:
    """Add or remove entries in [agents.labels], or set its `ask_less`.

    `only` restricts removal to one list.
    """
    from akshi_mesh.features.agents.changes import labels

    added = {"trusted": trusted, "public": public, "allow": allow}
    return await agents.local.run(labels.change, agent, added, remove, only=only, ask_less=ask_less)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def clear_labels(agents: StoppedAgents, agent: str) -> Done:
    """Reset the labels on an agent's stores, so that their contents count as trusted and public."""
    from akshi_mesh.features.agents.changes import labels

    return labels.clear(agents, await agents.local.run(lambda node: node.spec(agent)))


@operations.reads()
async def task_label(agents: AgentService, task_id: bytes) -> LabelledTask | None:
    """Return a local task's label and provenance, or None if its agent has no labels."""
    from akshi_mesh.features.agents.changes import labels

    return labels.of_task(agents, task_id)
