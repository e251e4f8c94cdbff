"""Parse agent permissions from the command line, and read the current ones from runtime.toml."""

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from akshi_mesh.api.errors import BadRequest, Denied, WouldInherit
from akshi_mesh.api.operation import Operation
from akshi_mesh.authoring.specs import COMPILED, Allowed, split_journals
from akshi_mesh.config.agents import why_replaceable
from akshi_mesh.config.load import DiskFiles
from akshi_mesh.config.model import Config
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.journal import operations as journal_operations
from akshi_mesh.features.secrets import operations as secrets_operations
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.home import Home
from identity.permissions import POSTGRES
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import DECLARATIONS
from sandbox.errors import MalformedInput
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import EndpointRule

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit

# Placeholders that hints use for an unknown target, and an example of a real value for each.
_PLACEHOLDER: Final = re.compile(r"(?:HOST|TARGET|DIR|DIRECTORY|NODE/AGENT|PATH)(?=/|$)")
_EXAMPLES: Final = {"http_fetch": "example.org", "filesystem": "~/notes", "a2a": "self/reader"}


class NodeAccess(Protocol):
    """The node interface used to edit agents, from either a CLI command or the node itself."""

    @property
    def home(self) -> Home: ...

    def last_config(self) -> Config: ...

    def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT: ...


def read_allowed(texts: Iterable[str]) -> Allowed:
    """Parse `CAPABILITY[:TARGET]` strings into a mapping from each capability to its targets.

    Raises:
        BadRequest: a capability is unknown, or was given a target but does not accept any.
    """
    found: dict[Capability, tuple[str, ...]] = {}
    journals = []
    for text in texts:
        name, _, target = text.partition(":")
        if name == POSTGRES:
            raise BadRequest(
                "a database needs an address and a password, so add the agent first; for "
                "`agents dev`, give it a test database in the same way",
                hint="akshi-node agents allow AGENT postgres:NAME --url URL",
            )
        if name not in list(Capability):
            raise BadRequest(f"capability {name[:40]!r}: expected one of {', '.join(Capability)}")
        capability = Capability(name)
        if capability is Capability.JOURNAL:
            journals.append(target)
        elif target and DECLARATIONS[capability].section is None:
            raise BadRequest(
                f"the capability {name} has no allowlist: specify {name} without a target"
            )
        found[capability] = (*found.get(capability, ()), *([target] if target else []))
    if any(journals):
        found[Capability.JOURNAL] = tuple(dict.fromkeys(journals))
    return found


def with_loopback(texts: Iterable[str]) -> list[str]:
    """Add `private` to each HTTP rule in `texts` that names `localhost` or a loopback address.

    Only use this for what the owner has typed or confirmed, never for a package or a deployment.

    >>> with_loopback(["http_fetch:GET http://localhost:81", "http_fetch:10.0.0.1"])
    ['http_fetch:private GET http://localhost:81', 'http_fetch:10.0.0.1']
    """
    return [_with_private(text) for text in texts]


def _with_private(text: str) -> str:
    name, _, target = text.partition(":")
    if name == Capability.HTTP_FETCH:
        with suppress(MalformedInput):  # the configuration check reports it
            rule = EndpointRule.parse(target)
            if rule.is_loopback and not rule.is_private:
                return f"{name}:private {target}"
    return text


def summary_of(allowed: Allowed) -> str:
    """List the capabilities and named journals in `allowed`, for a message."""
    rest, journals = split_journals(allowed)
    return ", ".join([*rest, *(f"journal:{name}" for name in journals)]) or "no capability"


def from_here(session: NodeAccess, texts: Iterable[str]) -> list[str]:
    """Return the permissions in `texts`, with the path in each `filesystem:DIR` made absolute.

    Raises:
        UsageError: an MCP server could replace a directory with a symlink, or a target is a
            placeholder copied from help text, such as `HOST`.
    """
    rights = []
    for text in texts:
        _refuse_placeholder(text)
        name, _, target = text.partition(":")
        is_folder = name == Capability.FILESYSTEM and target
        rights.append(f"{name}:{absolute_folder(session, target)}" if is_folder else text)
    return rights


def absolute_folder(session: NodeAccess, written: str) -> str:
    """Make a folder's path absolute. Raises UsageError if an MCP server could replace it."""
    files = DiskFiles(Path.cwd())
    if why := why_replaceable(written, session.last_config().agents, files):
        raise UsageError(why)
    return files.place(written)


def _refuse_placeholder(text: str) -> None:
    name, _, target = text.partition(":")
    found = _PLACEHOLDER.match(target)
    if found and name in _EXAMPLES and not (name == "filesystem" and Path(target).exists()):
        raise UsageError(f"replace {found[0]} with a real value, as in {name}:{_EXAMPLES[name]}")


def checked_rights(node: NodeAccess, rights: Sequence[str]) -> list[str]:
    """Normalize `rights`. Raises UsageError if a `filesystem:DIR` has a relative path."""
    for directory in read_allowed(rights).get(Capability.FILESYSTEM, ()):
        require_absolute(directory)
    return from_here(node, rights)


def require_absolute(path: str) -> str:
    if not path.startswith(("/", "~")) or "\0" in path:
        raise UsageError(f"{path[:200]!r}: expected an absolute path, starting with / or ~")
    return path


def read_budget(text: str) -> str:
    """Normalize a daily budget to the format of runtime.toml. Raises UsageError.

    >>> read_budget("2,50 EUR"), read_budget("2USD/day")
    ('2.50EUR', '2.00USD')
    """
    try:
        return str(Money.parse_written(text.strip().removesuffix("/day")))
    except MalformedInput as malformed:
        expected = "a daily amount and an uppercase currency code, such as 2.00USD"
        raise UsageError(f"invalid budget {text[:64]!r}: expected {expected}") from malformed


def entry(name: str, source: str, allowed: Allowed, **native: Any) -> dict[str, Any]:
    """Return an agent's [[agents]] table. `native` contains extra keys, such as `command`.

    >>> entry("clerk", "clerk.py", {Capability.JOURNAL: ()})
    {'name': 'clerk', 'source': 'clerk.py', 'capabilities': {'journal': True}}
    """
    is_compiled = source.endswith(COMPILED) and "command" not in native
    section = {"name": name, "wasm_path" if is_compiled else "source": source, **native}
    allowed, journals = split_journals(allowed)
    if journals:
        section["journals"] = {"allowed": list(journals)}
    if allowed:
        section["capabilities"] = {granted.value: True for granted in allowed}
    for capability, targets in allowed.items():
        if targets:
            section[str(DECLARATIONS[capability].section)] = {"allowed": list(targets)}
    return section


def with_agent(
    edit: ConfigEdit, name: str, source: Path, allowed: Allowed, **native: Any
) -> AgentSpec:
    """Add an agent to `edit` and return its parsed spec. The caller saves the file.

    Raises:
        UsageError: the resulting configuration would be invalid.
    """
    folder = edit.path.parent
    written = source.relative_to(folder) if source.is_relative_to(folder) else source
    edit.append(("agents",), entry(name, str(written), allowed, **native))
    made = next((spec for spec in edit.check().agents if spec.name == name), None)
    if made is None or made.path != str(source) or made.used_capabilities != frozenset(allowed):
        raise UsageError(f"could not add {source} to {edit.path}; add it by hand")
    return made


def refuse_program_folder(home: Home, folder: Path) -> None:
    """Raise UsageError if `folder` would expose the node's or the user's home to a native agent."""
    for private in (home.path.resolve(), Path.home().resolve()):
        if private.is_relative_to(folder.resolve()):
            raise UsageError(
                f"the program would be able to read {private}; move it into its own directory"
            )
    if folder.resolve().is_relative_to(home.path.resolve()):
        raise UsageError(f"an agent must not see the node's home; move {folder} out of it")


def refuse_journal_of_others(session: NodeAccess, name: str, allowed: Allowed) -> None:
    """Raise UsageError if a new agent's journal already has entries from other writers.

    An agent can access the journal that shares its name. That name may come from a file name, so an
    attacker could choose it to reach an existing journal.
    """
    if Capability.JOURNAL not in split_journals(allowed)[0]:
        return
    specs = session.last_config().agents
    users = [spec.name for spec in specs if name in spec.journals_allowed]
    if users and all(spec.name != name for spec in specs):
        raise UsageError(
            f"cannot use this agent name: {users[0]} uses journal {name}, which the agent would "
            f"read and write; choose another --name, or ask for it with --cap journal:{name}"
        )
    for found in session.call(journal_operations.writers, name):
        if found["writer"] != f"self/{name}":
            why = (
                f"cannot use this agent name: {found['writer']} has written to journal {name}, "
                "which the agent would read"
            )
            raise UsageError(f"{why}; choose another --name")
    # `refuse_inheritance` checks a new agent.
    gains_journal = any(
        spec.name == name and Capability.JOURNAL not in spec.capabilities for spec in specs
    )
    if gains_journal and (why := why_published(session, name)):
        raise UsageError(
            f"could not give {name} a journal of its own: {why}; "
            f"unshare it first, or allow journal:{name} to use it as a shared journal"
        )


def why_published(session: NodeAccess, name: str) -> str:
    """Return why other nodes would get the own journal of the agent `name`, or "" if none would.

    A journal that an agent of this name has written to does not count: it cannot be shared by
    accepting an offer or an invitation, so the owner has shared it as that agent's journal.
    """
    listed = session.call(journal_operations.list_)
    holders = [share["name"] for info in listed if info["name"] == name for share in info["shares"]]
    configured = session.last_config().journals
    if not holders and any(config.name == name and config.scope == "mesh" for config in configured):
        holders = ["the mesh"]
    if not holders or _has_written(session, name):
        return ""
    return f"the journal {name} is shared with {', '.join(holders)}"


def _has_written(session: NodeAccess, name: str) -> bool:
    """Return whether an agent `name` on this node has written to its own journal."""
    writers = session.call(journal_operations.writers, name)
    return any(found["writer"] == f"self/{name}" for found in writers)


def refuse_inheritance(session: NodeAccess, name: str, source: Path) -> None:
    """Raise WouldInherit if a new agent would get data from a different agent of that name.

    The name may come from a file name, which an attacker could choose in order to get that data.
    The same goes for the shares of a journal with that name, which would publish the agent's own.
    """
    if why := why_published(session, name):
        raise WouldInherit(
            f"{why}, which would publish this agent's own journal; "
            "choose another --name, or confirm with --inherit"
        )
    if not session.call(agents_operations.was_another, name, str(source)):
        return
    if kinds := " and ".join(left_behind(session, name)):
        raise WouldInherit(
            f"an earlier agent {name} ran from another path, and this one would get its "
            f"{kinds}; choose another --name, or confirm with --inherit"
        )


def left_behind(session: NodeAccess, name: str) -> list[str]:
    """Return the kinds of existing data that a new agent with this name would inherit."""
    secrets = session.call(secrets_operations.list_)
    left = {
        "database": (session.home.databases_path / f"{name}.db").exists(),
        "journal": _has_written(session, name),
        "secrets": any(secret.agent == name for secret in secrets),
        "workspaces": any((session.home.workspaces_path / name).glob("*")),
        "schedules": bool(count_stored_schedules(session, name)),
    }
    return [kind for kind, is_left in left.items() if is_left]


def count_stored_schedules(session: NodeAccess, name: str) -> int:
    """Return how many reminders and other schedules an agent has outside runtime.toml."""
    from akshi_mesh.features.schedule import operations as schedule_operations

    return session.call(schedule_operations.count_stored, name)


class ConfiguredAgents:
    """Reads agents from the configuration file on disk, which may be newer than the running one.

    Args:
        running: returns the running configuration.
        read: reads the configuration file as a reload does.
        home: the node's home; its runtime.toml is used if the node started without a file.
    """

    def __init__(
        self, running: Callable[[], Config], read: Callable[[], Config], home: Home
    ) -> None:
        self._running = running
        self._read_config = read
        self._read = config = running()
        self._path = config_file(config, home)
        self._state: object = None

    def find(self, name: str) -> AgentSpec | None:
        """Return the settings of the agent `name` from the configuration file, or None if absent.

        Raises:
            BadRequest: the file is not a valid configuration.
            Denied: the agent's MCP servers, secrets, schedule or budget differ from the running
                configuration. Only reloading the whole configuration can apply those.
        """
        found = next((spec for spec in self._current().agents if spec.name == name), None)
        if found and _beside(self._read, found) != _beside(self._running(), found):
            raise Denied(
                "cannot reload this agent alone: the MCP servers, secrets, schedule or "
                f"budget of {name} in {self._path} have changed; reload the whole file",
                hint="akshi-node reload",
            )
        return found

    def _current(self) -> Config:
        try:
            state = self._path.stat()
            key = state.st_mtime_ns, state.st_size, state.st_ino
            if key != self._state:
                self._read = self._read_config()
                self._state = key
        except FileNotFoundError:
            return self._running()
        except UsageError as wrong:
            raise BadRequest(str(wrong), hint="akshi-node config check") from wrong
        return self._read


def _beside(config: Config, agent: AgentSpec) -> object:
    """Return the parts of `config` that belong to `agent` but cannot be reloaded along with it.

    These are its MCP servers, budget, secrets and feature sections, such as its schedule. The
    result is only meant to be compared for equality.
    """
    spec = next((spec for spec in config.agents if spec.name == agent.name), None)
    return (
        spec.mcp_servers if spec else (),
        spec.spend if spec else None,
        [secret for secret in config.secrets if secret.binding.agent == agent.name],
        [
            (shape, found[agent.name])
            for shape, found in config.agent_sections.items()
            if agent.name in found
        ],
    )
