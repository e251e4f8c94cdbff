"""Report problems with a node's backups, for `status`, `doctor` and the dashboard."""

import shlex
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from akshi_mesh.features.backups.inventory import ACCEPT, DAMAGED
from akshi_mesh.features.backups.progress import FOLDER_KEY, CopyProgress
from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.presentation.human import duration, when
from akshi_mesh.process.home import Home
from sandbox.builtin import ASSISTANT

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import LastCopy
    from sandbox.agent_spec import AgentSpec

LAG_MS_MAX: Final = 3_600_000  # far longer than a change takes to reach an online holder
MANUAL_AGE_MS_MAX: Final = 8 * DAY_MS  # a weekly `backup FILE` causes no warning
TURN_ON: Final = "akshi-node backup --automatic"
SEALED_KEY_NOTE: Final = (
    "the node's key has a passphrase of its own, and a restored node cannot start without it"
)


class BackupProblem(NamedTuple):
    why: str
    remedy: str = ""  # empty if no single command helps

    def __str__(self) -> str:
        return f"{self.why}: {self.remedy}" if self.remedy else self.why


def lacking_files(holder: str, count: int, why: str) -> str:
    # Without an answer from the holder, the count includes the files that it got earlier.
    amount = "1 file" if count == 1 else f"up to {count:,} files"
    return f"the copy on {holder} lacks {amount}: {why}"


def manual_backup_path(home: Home) -> Path:
    """Return the empty file whose modification time records the last `backup FILE`."""
    return home.copies_path / "last-backup"


def problems_without_copies(
    home: Home, agents: Iterable[AgentSpec], now_ms: int
) -> Iterator[BackupProblem]:
    """Warn if the node has an assistant, and no recent backup file."""
    if not any(spec.builtin == ASSISTANT for spec in agents):
        return
    try:
        age_ms = now_ms - manual_backup_path(home).stat().st_mtime * 1_000
    except OSError:
        yield BackupProblem("the assistant's facts, reminders and chats have no backup", TURN_ON)
        return
    if age_ms > MANUAL_AGE_MS_MAX:
        yield BackupProblem(f"the last backup is {duration(age_ms / 1_000)} old", TURN_ON)


class CopyHealth(NamedTuple):
    """The state of a node that makes copies. `name_of` returns a device's name."""

    progress: CopyProgress
    name_of: Callable[[bytes], str]

    def holder_name(self, key: bytes) -> str:
        return self.progress.settings.folder if key == FOLDER_KEY else self.name_of(key)

    def last_copy(self) -> LastCopy | None:
        """Return the newest copy that is not on this machine, or None if there is none."""
        made_ms = self.progress.off_machine_ms
        holders = [
            self.holder_name(holder.key)
            for holder in self.progress.holders
            if holder.made_ms == made_ms and not holder.is_same_machine
        ]
        return {"made_ms": made_ms, "holders": sorted(holders)} if made_ms else None

    def problems(self, now_ms: int) -> Iterator[BackupProblem]:
        """Yield each reason why the node's data may not survive the loss of this machine."""
        progress = self.progress
        if progress.error:
            yield BackupProblem(f"no new copies are made: {progress.error}")
        if not progress.off_machine_ms:
            yield self._no_copy()
        elif progress.behind_since_ms and now_ms - progress.behind_since_ms > LAG_MS_MAX:
            why = f"no other machine has a copy that is newer than {when(progress.off_machine_ms)}"
            yield BackupProblem(why, "turn a device on, then run akshi-node backup --now")
        for holder in progress.holders:
            if holder.error:
                yield BackupProblem(
                    f"could not copy to {self.holder_name(holder.key)}: {holder.error}"
                )
        for files in progress.files:
            if files.missing:
                yield BackupProblem(
                    lacking_files(self.holder_name(files.key), files.missing, files.why)
                )
        for warning in progress.left_out:
            yield BackupProblem(f"the copies are incomplete: {warning}")
        if not progress.is_complete:
            yield self._incomplete()

    def _incomplete(self) -> BackupProblem:
        """Say where the missing data still is, and how to end the warning."""
        if any(warning.endswith(DAMAGED) for warning in self.progress.left_out):
            return BackupProblem(
                "the last complete copy is kept; to get the database back, restore that copy "
                "into another home, do not start it, and take the file from its folder `agents`"
            )
        settings = self.progress.settings
        source = (
            shlex.quote(settings.folder) if settings.folder else f"--from {settings.permit.name}"
        )
        where = "" if settings.folder else " on a holder"
        why = (
            "the last complete copy is kept; to get its files, run "
            f"`restore {source} --files-to FOLDER`{where}"
        )
        return BackupProblem(f"{why}; only if they are gone on purpose, run `{ACCEPT}`")

    def _no_copy(self) -> BackupProblem:
        why = "no other machine has a copy of this node"
        holders = self.progress.holders
        if any(not holder.is_same_machine for holder in holders) or not self.progress.parts:
            return BackupProblem(f"{why} yet", "akshi-node backup --now")
        if names := ", ".join(self.name_of(holder.key) for holder in holders):
            why += f" (on this machine: {names})"
        return BackupProblem(why, f"add a device, or run {TURN_ON} --to FOLDER")
