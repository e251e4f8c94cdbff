"""List the notes in a backup that may be forged, and choose the local folder that takes them."""

import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from akshi_mesh.config.labels import folders_of
from akshi_mesh.features.backups.contents import SavedFolder
from akshi_mesh.presentation.exact import exact
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT
from sandbox.rules.names import NAME_PATTERN

FILES_MAX: Final = 50_000  # per folder; an assistant searches only 20,000 names


class NotesRejected(Exception):
    """A saved folder's notes cannot be added. The message follows "3 notes left out: "."""


def files_in(source: Path, copy: Home) -> Iterator[Path]:
    """Yield the files of a saved folder that are not hidden, without following a link."""
    if not source.resolve().is_relative_to(copy.path.resolve()):
        return
    for folder, subfolders, names in os.walk(source):
        subfolders[:] = sorted(name for name in subfolders if not name.startswith("."))
        yield from (Path(folder, name) for name in sorted(names) if not name.startswith("."))


def choose_folder(
    saved: SavedFolder, file_count: int, agents: Sequence[AgentSpec], *, is_only_folder: bool
) -> str:
    """Return the real path of the assistant's writable folder that has the same name as `saved`.

    If the backup has one folder and this node's assistants have one, the names need not match.

    Raises:
        NotesRejected: There are too many files, or there is no single suitable folder.
    """
    name = Path(saved.path).name
    if file_count > FILES_MAX:
        raise NotesRejected(f"the folder {exact(name)} has more than {FILES_MAX:,} files")
    assistants = [spec for spec in agents if spec.builtin == ASSISTANT]
    roots = {os.path.realpath(root) for spec in assistants for root in spec.filesystem_writable}
    candidates = [root for root in roots if Path(root).name == name]
    if not candidates and is_only_folder:
        candidates = list(roots)
    if len(candidates) != 1:
        raise NotesRejected(_why_no_folder(name, assistants, has_several=bool(candidates)))
    _require_labels(candidates[0], agents)
    return candidates[0]


def _why_no_folder(name: str, assistants: Sequence[AgentSpec], *, has_several: bool) -> str:
    agent = assistants[0].name if assistants else ASSISTANT
    # The name is untrusted, and becomes part of a suggested command.
    if not NAME_PATTERN.fullmatch(name.replace(" ", "_")):
        name = "notes"
    capability = shlex.quote(f"filesystem:~/{name}")
    why = "several folders could take them" if has_several else "no folder here can take them"
    first = "" if assistants else "akshi-node agents add assistant; "
    return (
        f"{why}; exactly one writable folder must be named {name}: "
        f"{first}akshi-node agents allow {agent} {capability} --write"
    )


def _require_labels(root: str, agents: Sequence[AgentSpec]) -> None:
    """Raise NotesRejected unless every agent treats files in `root` as untrusted and private."""
    for spec in agents:
        exempt = (*spec.labels.trusted, *spec.labels.public) if spec.labels else ()
        for source, path in folders_of(spec).items():
            folder = Path(os.path.realpath(path))
            overlaps = folder.is_relative_to(root) or Path(root).is_relative_to(folder)
            if overlaps and source in exempt:
                raise NotesRejected(
                    f"{spec.name} lists {source} as trusted or public, so they would lose their "
                    "label; remove it from [agents.labels] in runtime.toml"
                )
