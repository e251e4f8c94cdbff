"""Find runtime.toml, and parse it into a `Config`, or report all of its problems.

A file that other users may write is refused. Unknown keys, wrong types and values out of range are
errors with a line number. A key of a later release is an error if it restricts agents, since
ignoring it would give them more rights; otherwise it is a note.
"""

import grp
import os
import pwd
import shlex
import stat
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from akshi_mesh.config.agents import AGENTS_MAX, read_agents, read_secrets
from akshi_mesh.config.model import ApprovalConfig, Config
from akshi_mesh.config.retired import remove_retired_keys
from akshi_mesh.config.section import ConfigFiles, ProblemReport, Section
from akshi_mesh.config.toml_text import CONFIG_CHARS_MAX, ConfigError, decode_text, parse_toml
from akshi_mesh.errors import UsageError
from akshi_mesh.feature import each
from identity.trust import Capability
from sandbox.capabilities import RISKS
from sandbox.errors import NO_RUNNER_IN_MICROVM, MalformedInput
from sandbox.rules.approvals import RiskTable

FILE_NAME = "runtime.toml"


def read_config(text: str, *, file: str, files: ConfigFiles, source: str | None = None) -> Config:
    """Parse and validate `text`, which is TOML of at most CONFIG_CHARS_MAX characters.

    `file` is the file's name for messages, and `source` its path. `files` resolves and checks the
    paths in the text.

    Raises:
        ConfigError: the text has problems; the error lists all of them with their lines.
    """
    values, lines = parse_toml(text, file=file)
    report = ProblemReport(file, lines, files)
    root = Section(report, (), values)
    for path, why in remove_retired_keys(values):
        root.note(*path, why=why)
    approval = root.get("approval", ApprovalConfig, ApprovalConfig())
    agents, named = read_agents(root, voters=1 + len(approval.operators))
    sections = _read_sections(root)
    for section in sections.values():
        named += getattr(section, "secrets", ())
    config = root.read(
        Config,
        given={
            "approval": approval,
            "agents": agents,
            "risks": _read_risks(root),
            "secrets": (*read_secrets(root, agents), *named),
            "sections": sections,
            "agent_sections": _read_agent_sections(root),
            "notes": (),
            "source": source,
        },
    )
    root.close()
    if config is not None and not report.problems:
        _check_minimum(root, config)
        for feature in each("config"):
            if hasattr(feature, "check"):
                feature.check(root, config)
    if config is None or report.problems:
        raise ConfigError(sorted(report.problems, key=lambda problem: problem.line or 0))
    return replace(config, notes=tuple(sorted(report.notes, key=lambda note: note.line or 0)))


def _check_minimum(root: Section, config: Config) -> None:
    """If [sandbox] requires microVMs, report agents and MCP servers that would run without one."""
    if config.sandbox.minimum != "microvm":
        return
    why = '[sandbox] has minimum = "microvm"'
    for table, agent in zip(root.tables("agents", limit=AGENTS_MAX), config.agents, strict=True):
        if agent.uses_runner:
            table.wrong("tier", why=NO_RUNNER_IN_MICROVM)
        elif agent.tier == 2:
            table.wrong("tier", why=f"{why}: write tier = 3")
        if any(server.argv for server in agent.mcp_servers):
            table.wrong("mcp_servers", why=f"{why}: run MCP servers elsewhere, and give their url")


def _read_sections(root: Section) -> dict[type, object]:
    """Parse the top-level sections that belong to features, such as [dashboard].

    Each parsed section is a dataclass instance, and is keyed by its class in the result.
    """
    found = {}
    for feature in each("config"):
        for name, shape in feature.SECTIONS.items():
            section = root.get(name, shape)
            if section is not None:
                found[shape] = section
    return found


def _read_agent_sections(root: Section) -> dict[type, dict[str, object]]:
    """Parse the sections within each [[agents]] table that belong to features.

    Return {section's dataclass: {agent name: parsed section}}.
    """
    found: dict[type, dict[str, object]] = {}
    agents = root.tables("agents", limit=AGENTS_MAX)
    for feature in each("config"):
        for name, shape in getattr(feature, "AGENT_SECTIONS", {}).items():
            for agent in agents:
                section = agent.get(name, shape)
                if section is not None:
                    found.setdefault(shape, {})[agent.get("name", str, "")] = section
    return found


def _read_risks(root: Section) -> RiskTable:
    """Return the built-in risk table with the overrides from [risk] applied."""
    lines: Mapping[str, object] = root.get("risk", dict, {})
    for key in lines:
        # Reject a key that matches no capability, since it would silently do nothing. The risk
        # table itself rejects "*".
        if key != "*" and key.partition(".")[0] not in set(Capability):
            root.wrong("risk", key, why=f"risk of {key!r}: expected a capability first")
    try:
        return RiskTable.read(lines, over=RISKS) if lines else RISKS
    except MalformedInput as malformed:
        root.wrong("risk", *malformed.text.split("."), why=str(malformed))
        return RISKS


def load_config(path: Path | None, *, home: Path) -> Config:
    """Load the configuration from `path`, falling back to the file in `home`, then to defaults.

    A file in the working directory is never used implicitly. Otherwise a downloaded repository
    could grant capabilities to its own agents.

    Raises:
        ConfigError: The file is not a valid configuration.
        UsageError: `path` does not exist or is writable by other users.
    """
    if path is None:
        path = home / FILE_NAME
        if _is_missing(path):
            return Config()
    return read_config(
        _read_text(path),
        file=path.name,
        files=DiskFiles(path.absolute().parent),
        source=str(path.absolute()),
    )


@dataclass(frozen=True, slots=True)
class DiskFiles:
    """Resolves configured paths on the real filesystem, relative to `base`."""

    base: Path

    def place(self, written: str) -> str:
        return placed(written, base=self.base)

    def is_file(self, path: str) -> bool:
        return Path(path).is_file()

    def is_directory(self, path: str) -> bool:
        return Path(path).is_dir()

    def leads_through(self, written: str, folders: Iterable[str]) -> bool:
        above = {Path(os.path.realpath(folder)) for folder in folders}
        way = (Path(written), *Path(written).parents)
        return any(not above.isdisjoint(Path(self.place(str(part))).parents) for part in way)


def placed(written: str, *, base: Path) -> str:
    """Convert `written`, a path from the configuration, to an absolute path based at `base`.

    Symlinks are resolved in all components but the last. The last one is kept because agents see it
    as the name of the directory.
    """
    is_in_home = written == "~" or written.startswith("~/")
    path = base / Path(written).expanduser() if is_in_home else base / written
    name = path.name
    if name in ("", ".", ".."):
        return os.path.realpath(path)
    return str(Path(os.path.realpath(path.parent)) / name)


def _is_missing(path: Path) -> bool:
    """Unlike `not path.exists()`, return false for a file that may exist but is inaccessible."""
    try:
        path.stat()
    except OSError as failure:
        return isinstance(failure, FileNotFoundError | NotADirectoryError)
    return False


def _read_text(path: Path) -> str:
    try:
        with path.open("rb") as file:
            state = os.fstat(file.fileno())
            data = file.read(4 * CONFIG_CHARS_MAX + 1)
        # Anyone who can write to the directory can replace the file, so check it as well. For a
        # symlink, check both its own directory and its target's.
        folders = dict.fromkeys((path.absolute().parent, path.resolve().parent))
        states = [(folder, folder.stat()) for folder in folders]
    except FileNotFoundError as failure:
        raise UsageError(f"{path}: no such file") from failure
    except OSError as failure:
        raise UsageError(f"{path}: {(failure.strerror or 'unreadable').lower()}") from failure
    for place, found in ((path, state), *states):
        _require_ours(place, found)
    return decode_text(data, file=path.name)


def _require_ours(path: Path, state: os.stat_result) -> None:
    """Raise if other users may write to `path`, since the configuration grants capabilities."""
    quoted = shlex.quote(str(path))
    if state.st_uid not in (0, os.geteuid()):
        raise UsageError(
            f"{path}: belongs to user {state.st_uid}, who could change the agents' permissions",
            hint=f"chown {os.geteuid()} {quoted}",
        )
    if stat.S_ISDIR(state.st_mode) and state.st_mode & stat.S_ISVTX:
        return  # a sticky folder such as /tmp: others may add files, but not replace ours
    others = "".join(
        who
        for who, bit in (("g", stat.S_IWGRP), ("o", stat.S_IWOTH))
        if state.st_mode & bit and not (who == "g" and _is_private_group(state.st_gid))
    )
    if others:
        raise UsageError(
            f"{path}: writable by other users, who could change the agents' permissions",
            hint=f"chmod {others}-w {quoted}",
        )


def _is_private_group(gid: int) -> bool:
    """Return True if this user is the only member of the group, as on systems with umask 002."""
    if os.geteuid() == 0:
        return False
    try:
        me, group = pwd.getpwuid(os.geteuid()), grp.getgrgid(gid)
    except KeyError:
        return False
    return me.pw_gid == gid and group.gr_name == me.pw_name and set(group.gr_mem) <= {me.pw_name}
