"""Which folders a jail may mount, which tasks may use them, and what a sender learns of a failure.

Reads from a mount bypass the gate, so each task is treated as if it read all of every mounted
folder. `sandbox.agents.data_guard` applies these rules to tasks, and
`sandbox.runtimes.native.runner.data_scan` checks a folder's contents.
"""

import re
import shlex
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Final

from identity.trust import Capability
from sandbox.errors import FaultCode
from sandbox.rules.approvals import RULE_DEFAULT, RiskTable
from sandbox.rules.labels import CLEAN, Label, LabelRules
from sandbox.rules.permissions import Permissions, Use, refusal

if TYPE_CHECKING:
    from sandbox.agent_spec import AgentSpec

MOUNT_FUNCTION: Final = "filesystem.mount"  # in the audit log
# Files that often hold credentials, at any depth.
CREDENTIALS: Final = re.compile(
    r"/(\.env[^/]*|[^/]*\.env|\.netrc|\.npmrc|\.pypirc|\.git-credentials|\.git/config"
    r"|\.aws/credentials|\.ssh/[^/]*|secrets\.toml)\Z"
)
_RESERVED: Final = frozenset(
    ("", "bin", "dev", "etc", "lib", "lib32", "lib64", "proc", "sbin", "sys", "tmp", "usr")
)
_READS: Final = ("filesystem.read-file", "filesystem.list-files")
_CANNOT_ASK: Final = "reads need approval, which a mount cannot ask for"
# The node writes the messages of the first two. An agent writes the others for its sender.
_PUBLIC_CODES: Final = frozenset({"timeout", "agent-stopped", "invalid-input", "rejected"})
_PUBLIC_PREFIXES: Final = (
    "the agent's result does not match its return type",
    "the agent's process ended",
    "the import failed",
    "could not mount",
    *FaultCode,
)
_CLASS: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.]{0,99}")
_NOT_FOUND: Final = ("FileNotFoundError", "No such file", "No files found")
_NO_DATABASE: Final = "unable to open database file"  # SQLite does not name the file


def jail_path(folder: str) -> str:
    """Return the path at which the agent sees `folder`, in its jail and through the SDK."""
    return f"/{PurePosixPath(folder).name}"


def why_not_mountable(agent: AgentSpec, folder: str) -> str:
    """Return why the agent's other settings forbid mounting `folder`, or ""."""
    name = PurePosixPath(folder).name
    if not agent.uses_runner:
        return "only a Python agent with tier = 2 and no command can have a mount"
    if Capability.FILESYSTEM not in agent.capabilities or folder not in agent.filesystem_allowed:
        return f"{folder!r} needs the filesystem capability, and must be in 'allowed'"
    if name in _RESERVED or name.startswith("."):
        return f"the jail reserves the name /{name}; rename the folder"
    if agent.labels is None:
        command = f"akshi-node agents deny {agent.name} {_grant(folder)} --mount"
        return f"needs [agents.labels]; keep that, or run `{command}`"
    if agent.approval.get(Capability.FILESYSTEM, RULE_DEFAULT).asks("low"):
        return f"{_CANNOT_ASK}; remove filesystem from [agents.approval], or do not mount"
    return ""


def why_refused(
    agent: AgentSpec, mounts: Sequence[str], parties: Sequence[Permissions], risks: RiskTable
) -> str:
    """Return why a task for `parties` may not be in a process that has `mounts`, or "".

    `agent` is the current configuration, which may be newer than the process.
    """
    for folder in mounts:
        path = jail_path(folder)
        if folder not in agent.filesystem_mounted:
            return f"{path} is no longer mounted for {agent.name}"
        use = Use(Capability.FILESYSTEM, path[1:])
        for party in parties:
            if refusal([party], use):
                remedy = party.hint and f"; {party.hint} --cap {shlex.quote(str(use))}"
                return f"{party.who} may not read {path}, which {agent.name} has mounted{remedy}"
    rule = agent.approval.get(Capability.FILESYSTEM, RULE_DEFAULT)
    if any(rule.asks(risks.judge(read).tier) for read in _READS):
        return f"{_CANNOT_ASK}; remove filesystem from [risk], or do not mount"
    return ""


def is_blanked(agent: AgentSpec, folder: str, path: str) -> bool:
    """Return whether the mount of `folder` hides the file `path`, so the SDK must refuse it."""
    return folder in agent.filesystem_mounted and CREDENTIALS.search(f"/{path}") is not None


def label_of(mounts: Sequence[str], rules: LabelRules) -> Label:
    label = CLEAN
    for folder in mounts:
        label |= rules.vouched(Label.unknown(f"files:{jail_path(folder)}"))
    return label


def error_class(text: str) -> str:
    """Return the kind of an agent's error, without the message, which can quote its data."""
    for prefix in _PUBLIC_PREFIXES:
        if text.startswith(prefix):
            return str(prefix)
    found = "an error"
    follows_frame = False
    for number, line in enumerate(text.split("\n")):
        if line.startswith("  "):
            # What follows the runner's ellipsis can be the end of a long message.
            follows_frame = (follows_frame or line.startswith('  File "')) and "…" not in line
            continue
        name = line.partition(":")[0]
        is_exception = follows_frame or (number == 0 and name.endswith("Error"))
        if is_exception and _CLASS.fullmatch(name):
            found = name
        follows_frame = False
    return found


def public_failure(agent: str, code: str, why: str, data: str = "mounted data") -> str:
    """Return what anyone but the local owner learns about the failure of a task that had `data`."""
    if code in _PUBLIC_CODES:
        return why
    return (
        f"{error_class(why)}; the details can quote {data}, so only the agent's owner can "
        f"read them, with `akshi-node agents logs {agent}`"
    )


def advice(agent: AgentSpec, why: str, *, is_import: bool = False) -> str:
    """Return a suffix for the error `why` if the agent could not open a granted folder, or "".

    It can have the host's paths, unless `is_import`.
    """
    if why.startswith("could not mount") or why.endswith(" in answer()"):  # already has a hint
        return ""
    is_missing = any(words in why for words in _NOT_FOUND)
    named = [folder for folder in agent.filesystem_allowed if jail_path(folder) in why]
    is_database = _NO_DATABASE in why
    guessed = (*agent.filesystem_mounted, *agent.filesystem_allowed) if is_database else ()
    folder = next(iter(named or guessed), "")
    if not folder or not (is_missing or is_database or "Permission denied" in why):
        return ""
    path = jail_path(folder)
    if is_import:
        return f"; the import must work without mounts, so open {path} in answer()"
    if folder not in agent.filesystem_mounted:
        command = f"akshi-node agents allow {agent.name} {_grant(folder)} --mount"
        return f"; to let libraries open {path}, run `{command}`"
    if is_missing:
        return f"; the agent sees {folder} as {path}, and cannot follow symlinks out of it"
    unreadable = (
        "; the jail's user must be able to read it, and is `nobody` if the node runs as root: keep "
        f"the parent folder private, and run `chmod -R a+rX {shlex.quote(folder)}`"
    )
    in_wal_mode = (
        "; the mount is read-only, so a database in WAL mode needs `PRAGMA journal_mode=DELETE` "
        "first, or a copy from `VACUUM INTO`"
    )
    return in_wal_mode + unreadable if is_database else unreadable


def _grant(folder: str) -> str:
    return shlex.quote(f"filesystem:{folder}")
