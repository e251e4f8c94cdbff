"""`restore --data-only`: add a copy's facts, reminders and notes to this node's assistant.

Each item is first offered to the node as a preview, which changes nothing. Once the owner agrees,
the items that the preview accepted are offered again, and stored. The copy may be forged, so the
feature that stores an item validates it.
"""

import sys
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.client import Client
from akshi_mesh.commands.backups.copied_items import CopiedItems, read_items
from akshi_mesh.commands.backups.copied_notes import NotesRejected, choose_folder, files_in
from akshi_mesh.commands.backups.inspecting import OpenedBackup
from akshi_mesh.commands.backups.restored_items import RestoredItems, item_key, note_key
from akshi_mesh.context.home_hooks import CopiedNote, HomeHooks
from akshi_mesh.errors import Refused
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.presentation import human
from akshi_mesh.presentation.exact import exact
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT
from sandbox.errors import MalformedInput

_FOREIGN: Final = "a lost device, or a sender that is not one of your devices, stored them"
_MALFORMED: Final = "they are malformed"
_MEMORY_FULL: Final = (
    "the memory is full; make room with `memory remove`, after: akshi-node memory list"
)
_SCHEDULES_FULL: Final = (
    "this node has too many schedules; to make room: akshi-node schedule remove NAME"
)


class _Kind(StrEnum):
    """A kind of item. The value is its noun in messages, and its plural is a `--json` key."""

    FACT = "fact"
    REMINDER = "reminder"
    JOB = "job"
    NOTE = "note"


class _NewItem(NamedTuple):
    """An item that this node lacks. `add` stores it, and counts the outcome in the given tally."""

    kind: _Kind
    description: str
    add: Callable[[_Tally], None]


@dataclass(slots=True)
class _Tally:
    """The outcome of the preview, or of storing the items.

    Attributes:
        restored: The items that this node has had, including those of this run.
        present: The number of items that this node already has.
        left_out: The number of rejected items, by kind and reason.
        malformed: The number of database rows that could not be read as an item.
    """

    is_preview: bool
    restored: RestoredItems
    new: list[_NewItem] = field(default_factory=list)
    present: int = 0
    left_out: Counter[tuple[_Kind, str]] = field(default_factory=Counter)
    malformed: int = 0

    def offer(self, item: _NewItem, key: bytes) -> None:
        """Count an item that this node lacks, unless it has had the item before."""
        if self.is_preview and key in self.restored.keys:
            why = (
                "they were finished or deleted after an earlier restore; to add them again, "
                f"delete {self.restored.path}"
            )
            self.left_out[item.kind, why] += 1
            return
        self.new.append(item)
        if not self.is_preview:
            self.restored.keys.add(key)


def add_data(session: Session, backup: OpenedBackup, *, yes: bool) -> None:
    """Show what `backup` would add to this node, and add it once the owner agrees.

    Raises:
        NoNode: This node is not running.
        Refused: There is neither a terminal nor `yes`.
        UsageError: The copy's database is corrupt.
    """
    with closing(session.node()) as node:
        node.call(schedules.list_, limit=1)  # fails early if the node is stopped
        agents = session.last_config().agents
        copied = read_items(backup.home)
        restored = RestoredItems(session.home, backup.did.public_key)
        preview = _Tally(is_preview=True, restored=restored)
        _preview_items(preview, node, backup.did.public_key, copied, agents)
        _preview_notes(session.home_hooks, preview, session.home, backup, agents)
        show = output.note if session.as_json else output.print_wrapped
        for item in preview.new:
            show(f"{item.kind} {item.description}")
        _note_left_out(preview)
        if preview.new and not yes:
            if not sys.stdin.isatty():
                why = "nothing was added, because there is no terminal to confirm it"
                raise Refused(why, hint="check the list above, and repeat the command with --yes")
            question = f"Add {_format_counts(preview)} from the copy of {exact(backup.name)}?"
            click.confirm(question, abort=True, err=True)
        done = _Tally(is_preview=False, restored=restored, present=preview.present)
        try:
            for item in preview.new:
                item.add(done)
        finally:
            restored.save()
    _report(session, done, preview)


def _preview_items(
    tally: _Tally, node: Client, device: bytes, copied: CopiedItems, agents: Sequence[AgentSpec]
) -> None:
    targets = {spec.name: spec for spec in agents}
    assistants = [spec for spec in agents if spec.builtin == ASSISTANT]
    # If exactly one assistant on each side has no namesake on the other, the two are paired.
    sources = copied.assistants - targets.keys()
    spare = [spec for spec in assistants if spec.name not in copied.assistants]
    if len(sources) == len(spare) == 1:
        targets[sources.pop()] = spare[0]
    for agent, item in copied.items:
        spec = targets.get(agent)
        if spec is None:
            why = f"this node has no agent {agent}"
            if agent in copied.assistants:
                why += f"; to add it: akshi-node agents add assistant --name {agent}"
            tally.left_out[_kind_of(item), why] += 1
        elif isinstance(item, memory.CopiedFact) and not spec.memory:
            why = f"{spec.name} has no memory; to turn it on: akshi-node memory on {spec.name}"
            tally.left_out[_Kind.FACT, why] += 1
        else:
            _offer_item(node, device, spec.name, item, tally)
    tally.malformed = copied.malformed
    if copied.configured_schedules:
        why = "they are part of the copy's runtime.toml; create them again with `schedule add`"
        tally.left_out[_Kind.JOB, why] += copied.configured_schedules


def _offer_item(
    node: Client,
    device: bytes,
    agent: str,
    item: memory.CopiedFact | schedules.CopiedSchedule,
    tally: _Tally,
) -> None:
    if isinstance(item, memory.CopiedFact):
        outcome = node.call(memory.add_copied, agent, device, item, is_preview=tally.is_preview)
    else:
        outcome = node.call(schedules.add_copied, agent, device, item, is_preview=tally.is_preview)
    kind = _kind_of(item)
    if outcome == "new":
        description = f"for {agent} ({exact(_details(item))}): {exact(item.text)}"
        add = partial(_offer_item, node, device, agent, item)
        tally.offer(_NewItem(kind, description, add), item_key(agent, item))
    elif outcome == "present":
        tally.present += 1
    elif outcome == "full":
        why = _MEMORY_FULL if kind is _Kind.FACT else _SCHEDULES_FULL
        tally.left_out[kind, why] += 1
        output.note(f"no room for the {kind}: {exact(item.text)}")
    else:
        tally.left_out[kind, _FOREIGN if outcome == "foreign" else _MALFORMED] += 1


def _kind_of(item: memory.CopiedFact | schedules.CopiedSchedule) -> _Kind:
    if isinstance(item, memory.CopiedFact):
        return _Kind.FACT
    return _Kind.REMINDER if item.kind == "remind" else _Kind.JOB


def _details(item: memory.CopiedFact | schedules.CopiedSchedule) -> str:
    if isinstance(item, memory.CopiedFact):
        return "private" if item.is_private else "ordinary"
    if item.rule == "once":
        return human.when(item.due_ms) if item.due_ms else "overdue"
    return f"{item.rule} {item.timezone}".strip()


def _preview_notes(
    hooks: HomeHooks, tally: _Tally, home: Home, backup: OpenedBackup, agents: Sequence[AgentSpec]
) -> None:
    saved = backup.contents.folders
    for folder in saved:
        source = backup.home.path / folder.stored
        files = list(files_in(source, backup.home))
        if not files:
            continue
        try:
            root = choose_folder(folder, len(files), agents, is_only_folder=len(saved) == 1)
        except NotesRejected as rejection:
            tally.left_out[_Kind.NOTE, str(rejection)] += len(files)
            continue
        for path in files:
            relative = str(path.relative_to(source))
            _offer_note(hooks, CopiedNote(path, root, relative, str(home.path), agents), tally)


def _offer_note(hooks: HomeHooks, note: CopiedNote, tally: _Tally) -> None:
    if (assistant := hooks.assistant) is None:
        tally.left_out[_Kind.NOTE, "the assistant is not installed"] += 1
        return
    try:
        stored_path = assistant.add_note(note, is_preview=tally.is_preview)
    except (MalformedInput, OSError) as refusal:
        why = refusal.why if isinstance(refusal, MalformedInput) else refusal.strerror
        tally.left_out[_Kind.NOTE, f"{exact(note.below)}: {why}"] += 1
        return
    if not stored_path:
        tally.present += 1
        return
    description = exact(f"{note.root}/{stored_path}")
    if stored_path != note.below:
        description += f" (beside {exact(note.below)}, which differs and is kept)"
    key = note_key(note.root, note.below, note.source.stat().st_size)
    tally.offer(_NewItem(_Kind.NOTE, description, partial(_offer_note, hooks, note)), key)


def _counts(tally: _Tally) -> dict[_Kind, int]:
    counts = Counter(item.kind for item in tally.new)
    return {kind: counts[kind] for kind in _Kind}


def _format_counts(tally: _Tally) -> str:
    *first, last = (human.plural(count, kind) for kind, count in _counts(tally).items())
    return f"{', '.join(first)} and {last}"


def _note_left_out(tally: _Tally) -> None:
    for (kind, why), count in tally.left_out.items():
        output.note(f"{human.plural(count, kind)} left out: {why}")
    if tally.malformed:
        output.note(f"{human.plural(tally.malformed, 'item')} left out: {_MALFORMED}")


@output.ignoring_closed_pipes()
def _report(session: Session, done: _Tally, preview: _Tally) -> None:
    _note_left_out(done)
    counts = _counts(done)
    left_out = done.left_out.total() + preview.left_out.total() + preview.malformed
    session.answer(
        {f"{kind}s": count for kind, count in counts.items()}
        | {"present": done.present, "left_out": left_out},
        text=f"added {_format_counts(done)}; {done.present} already here, {left_out} left out",
    )
    if counts[_Kind.JOB]:
        output.note("each job is held until you approve it: akshi-node schedule approve NAME")
        output.hint("akshi-node schedule list")
    if left_out:
        output.note("you can repeat this command, which skips what this node has by then")
