"""Add MCP servers to agents, and remove them. These functions block.

    recipe ─▶ prompts ─▶ install ─▶ test run in the jail ─▶ runtime.toml ─▶ vault ─▶ pins ─▶ reload

A failure before the pins are stored undoes all earlier steps.
"""

import getpass
import json
import os
import shutil
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.model import Config
from akshi_mesh.config.toml_text import KeyPath
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.mcp import operations
from akshi_mesh.features.mcp.adding import packages, permissions
from akshi_mesh.features.mcp.adding.browsers import warn_of_browser
from akshi_mesh.features.mcp.adding.git_author import author_variables, is_git_server
from akshi_mesh.features.mcp.adding.recipe import Package, Recipe, package_of
from akshi_mesh.features.mcp.adding.trial import LoginRequired, NotStarted, try_program
from akshi_mesh.features.mcp.local import installed_environment
from akshi_mesh.features.mcp.operations import AddedServer, TrialHeader
from akshi_mesh.features.mcp.setup import Dialog, ServerSetup
from akshi_mesh.features.secrets import operations as secret_operations
from akshi_mesh.process.config_change import changing, undone_on_failure
from akshi_mesh.process.installed_files import remove_installed
from akshi_mesh.process.installer import find_program
from akshi_mesh.process.server_folders import server_data_folder, servers_folder, short_hash
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, Ask, McpServerSpec, World, variable_error
from sandbox.builtin import ASSISTANT, BUILTINS
from sandbox.errors import MalformedInput
from sandbox.kernel import libc
from sandbox.rules.secrets import (
    CREDENTIAL_NAME,
    FORMAT_DEFAULT,
    PLAIN,
    SecretBinding,
    check_value,
    is_for_vault,
)

SECRET_NAME_CHARS_MAX: Final = 64
# Servers that store data next to their code by default, which is read-only in the jail. Each maps
# to the environment variable that moves the data, and a file name.
DATA_FILES: Final = {"@modelcontextprotocol/server-memory": ("MEMORY_FILE_PATH", "memory.jsonl")}


@dataclass(frozen=True, slots=True, kw_only=True)
class NewServer:
    """The owner's settings for a new server, mirroring the flags of `mcp add`."""

    name: str
    agent: str | None
    read: Sequence[str]
    write: Sequence[str]
    env: Sequence[str] = field(repr=False)
    headers: Sequence[str] = field(repr=False)
    tools: Sequence[str]
    reads: Sequence[str]
    ask: Ask
    network: bool
    memory_mb: int | None
    replace: bool
    yes: bool
    world: World | None = None


def add(setup: ServerSetup, new: NewServer, read_recipe: Callable[[], Recipe]) -> AddedServer:
    """Install, test and add the server that `read_recipe` describes, undoing it on failure."""
    edit = ConfigEdit(setup.config_path)
    edit.check()
    agent = _agent(edit, new.agent)
    _take_old(edit, agent, new, setup.dialog)
    recipe = read_recipe()
    with ExitStack() as undo:
        entry = _Entry(setup, agent, new, undo)
        table = entry.remote(recipe) if recipe.url else entry.local(recipe)
        edit = ConfigEdit(setup.config_path)
        entry.put(edit, table)
        tools, reading = entry.tried(edit)
        if recipe.url or "network" in table:
            world = new.world or permissions.world(tools or (), reading, setup.dialog, yes=new.yes)
            table |= {} if world == "both" else {"world": world}
        _grant_mcp(setup, agent)
        # Write the file first: that can be undone, but replacing a secret cannot.
        with changing(setup.config_path) as edit:
            old = entry.put(edit, table)
        with undone_on_failure(edit):
            entry.store_secrets()
        undo.pop_all()
    if not recipe.url or recipe.url != old.get("url"):  # the same URL keeps its login
        _clean_up(setup, agent, old, kept=[binding.name for binding in entry.secrets])
    infos = setup.call(operations.pin, agent, new.name, tools or [], reads=reading)
    setup.reload()
    if recipe.argv:
        warn_of_browser(recipe.argv, agent, new.name, setup.dialog)
    notes = tuple(setup.dialog.notes)
    return AddedServer(agent, new.name, str(edit.path), infos, tools is not None, notes)


def give(setup: ServerSetup, agent: str, name: str, other: str) -> None:
    """Copy a server from `agent` to `other`, with the same access and tools but separate data."""
    edit = ConfigEdit(setup.config_path)
    table = edit.get(_known_key_path(edit, agent, name))
    if _key_path_of(edit, other, name) is not None:
        raise UsageError(f"agent {other} already has a server {name}")
    prefix = _secret_prefix(agent, name)
    env = table.get("env")
    names = [secret.name for secret in setup.call(secret_operations.list_)]
    values = env.values() if isinstance(env, dict) else ()
    if any(f"{secret}.".startswith(prefix) for secret in names) or dict in map(type, values):
        raise UsageError(
            f"cannot copy the server: {name} has a secret that only {agent} may use; add the "
            f"server separately for {other}"
        )
    theirs, data = (str(server_data_folder(setup.home, owner, name)) for owner in (agent, other))
    # Replace the data directory wherever a string starts with it. `[:-1]` drops the closing quote.
    table = json.loads(json.dumps(table).replace(json.dumps(theirs)[:-1], json.dumps(data)[:-1]))
    infos = [info for info in setup.call(operations.tools, agent, name) if info.approved]
    with ExitStack() as undo:
        if data in table.get("write", ()):
            _make_directory(Path(data), undo)
        _grant_mcp(setup, other)
        with changing(setup.config_path) as edit:
            _append(edit, other, table)
            _forget_rules(edit, other, name)
        undo.pop_all()
    definitions = [info.approved or "" for info in infos]
    reads = [info.tool for info in infos if info.reads]
    setup.call(operations.pin, other, name, definitions, reads=reads)
    setup.reload()


def reinstall(setup: ServerSetup, agent: str, name: str, python: str | None) -> None:
    """Rebuild the virtual environment of an MCP server that was installed from PyPI.

    The server's configured `argv` is updated to the new location. Its other settings are kept.
    """
    edit = ConfigEdit(setup.config_path)
    edit.check()
    argv = edit.get((*_known_key_path(edit, agent, name), "argv"), [])
    old = installed_environment(argv[0]) if argv else None
    if old is None:
        raise UsageError(
            f"cannot reinstall: {agent}/{name} has no PyPI package that `mcp add` installed; "
            "add the server again with --replace"
        )
    # The command starts with either the program, or Python and then the program.
    programs = [Path(word) for word in argv[:2] if Path(word).is_relative_to(old)]
    with ExitStack() as undo:
        folder = _new_package_folder(name, undo)
        with setup.dialog.progress(f"reinstalling {name}"):
            packages.reinstall(programs[-1], folder, python, setup.dialog.note)
        with changing(setup.config_path) as edit:
            moved = [word.replace(str(old), str(folder)) for word in argv]
            edit.set((*_known_key_path(edit, agent, name), "argv"), moved)
        undo.pop_all()
    setup.reload()
    _delete_package(setup, argv)


def remove(setup: ServerSetup, agent: str, name: str) -> Path | None:
    """Remove an MCP server with its package, tool approvals and secrets.

    Return its data directory, if it has one.
    """
    with changing(setup.config_path) as edit:
        key_path = _known_key_path(edit, agent, name)
        old = edit.get(key_path)
        edit.remove(key_path)
        _forget_rules(edit, agent, name)
    setup.reload()
    setup.call(operations.pin, agent, name, [], reads=[])
    _clean_up(setup, agent, old, kept=())
    return data if (data := server_data_folder(setup.home, agent, name)).exists() else None


class _Entry:
    """Builds the runtime.toml table for a new MCP server.

    Each step that has a side effect pushes a callback onto `undo`, so that it can be rolled back.
    """

    def __init__(self, setup: ServerSetup, agent: str, new: NewServer, undo: ExitStack) -> None:
        self.secrets: dict[SecretBinding, str] = {}
        self._setup = setup
        self._agent = agent
        self._new = new
        self._undo = undo
        self._dialog = setup.dialog
        self._env: dict[str, Any] = {}
        self._spec = _checked(McpServerSpec, new.name, ("program",), tools=tuple(new.tools))
        self._common = {"tools": list(new.tools or ["*"]), "ask": new.ask}

    def remote(self, recipe: Recipe) -> dict[str, Any]:
        new = self._new
        url = recipe.url or ""
        if new.read or new.write or new.env or new.network or new.memory_mb:
            options = "--read, --write, --env, --network and --memory-mb"
            what = self._dialog.remedy(
                "directories, environment variables and network access", options=options
            )
            raise UsageError(f"{what} only apply to a local server")
        for header, value in permissions.headers(recipe.headers, new.headers, self._dialog).items():
            token = value.removeprefix("Bearer ")
            form = PLAIN if token == value else FORMAT_DEFAULT
            self._queue_secret(header, url.partition("?")[0], token, header=header, format=form)
        return {"name": new.name, "url": url, **self._common}

    def local(self, recipe: Recipe) -> dict[str, Any]:
        if not libc.LINUX:  # fail before any prompt or download
            raise NotStarted(
                "nothing was added: a local MCP server needs the Linux jail; run the server "
                "yourself and add its URL, or run the node in a Linux container"
            )
        new = self._new
        rights = permissions.PathRights(self._new.yes, self._dialog)
        if new.headers:
            words = "headers need a URL; a local server takes environment variables"
            options = "--header needs a URL; a local server takes --env"
            raise UsageError(self._dialog.remedy(words, options=options))
        rights.give(new.read, new.write)
        package = package_of(recipe.argv)
        program = () if package else _program(recipe.argv, rights)
        arguments = rights.in_arguments(
            package.arguments if package else recipe.argv[len(program) :]
        )
        env = permissions.variables(recipe.env, new.env, self._dialog, optional=recipe.optional)
        plain = {
            name: value for name, value in env.items() if not self._queue_if_secret(name, value)
        }
        env = rights.in_variables(plain)
        module = recipe.argv[2:3] if "-m" in recipe.argv[1:2] else ()
        if is_git_server(package.wanted if package else (*program, *module)):
            env = author_variables(env, rights.write, self._dialog, yes=new.yes) | env
        network = new.network or (
            self._dialog.can_ask
            and not new.yes
            and self._dialog.confirm("Allow the server to use the network?")
        )
        if new.world not in (None, "both") and not network:
            remedy = self._dialog.remedy("leave it set to both", options="omit --world")
            raise UsageError(
                "the world setting (what the server can reach) only applies to a server with "
                f"network access; {remedy}"
            )
        data = _make_directory(
            server_data_folder(self._setup.home, self._agent, new.name), self._undo
        )
        if package is not None:
            program = self._install(package)
        self._env = _usual_variables(package, data) | env | self._env
        return {
            "name": new.name,
            "argv": [*program, *arguments],
            **self._common,
            **({"read": list(dict.fromkeys(rights.read))} if rights.read else {}),
            "write": list(dict.fromkeys([*rights.write, str(data)])),
            **({"network": True} if network else {}),
            **({"memory_mb": new.memory_mb} if new.memory_mb else {}),
        }

    def put(self, edit: ConfigEdit, table: Mapping[str, Any]) -> Mapping[str, Any]:
        """Add the MCP server's TOML `table` to the pending configuration change `edit`.

        Return the table that it replaces, or an empty one.
        """
        agent = self._agent
        new = self._new
        edit.check()
        old = _take_old(edit, agent, new, self._dialog)
        _append(edit, agent, table)
        key_path = _known_key_path(edit, agent, new.name)
        for name, value in self._env.items():
            edit.set((*key_path, "env", name), value, inline=True)
        _forget_rules(edit, agent, new.name)
        return old

    def tried(self, edit: ConfigEdit) -> tuple[list[str] | None, list[str]]:
        """Test-run the server. Return its tool definitions and the confirmed read-only tools.

        The definitions are None if the server requires a login first.
        """
        new = self._new
        key_path = _known_key_path(edit, self._agent, new.name)
        config = edit.check()
        agent = next(spec for spec in config.agents if spec.name == self._agent)
        try:
            with self._dialog.progress(f"starting {new.name}"):
                texts, refused = self._try(config, agent, edit.get(key_path))
        except NotStarted as failure:
            if not self.secrets and isinstance(failure, LoginRequired):
                login = f"akshi-node mcp login {agent.name}/{new.name}"
                self._dialog.note("the server requires a login", hint=login)
                return None, []
            raise NotStarted(f"nothing was added: {failure}") from failure
        for tool, why in refused.items():
            self._dialog.note(f"the tool {tool} is refused: {why}")
        require_tools([*new.reads, *(name for name in new.tools if "*" not in name)], texts)
        self._dialog.show(edit.get(key_path), texts, new.reads)
        rule = agent.approval.get(Capability.MCP)
        if rule is not None and rule.when == "always":
            self._dialog.note(
                f"[agents.approval] of {agent.name} still requires approval for every tool call"
            )
        reading: list[str] | None = list(new.reads)
        if not reading and new.ask == "writes":
            reading = proposed_reads(texts, self._dialog, yes=new.yes)
        if reading is None:
            hint = self._dialog.remedy("", options=f"akshi-node mcp reads {agent.name}/{new.name}")
            self._dialog.note(
                "no tool is confirmed as read-only, so every call needs approval", hint=hint
            )
        return list(texts.values()), reading or []

    def _try(
        self, config: Config, agent: AgentSpec, table: Mapping[str, Any]
    ) -> tuple[Mapping[str, str], Mapping[str, str]]:
        if "url" not in table:
            return try_program(self._setup, config, agent, table["name"], self.secrets)
        # The node makes these requests, because only it has the proxy password.
        headers = [
            TrialHeader(binding.name, binding.header, binding.format, value)
            for binding, value in self.secrets.items()
        ]
        given = {"url": table["url"], "tools": table["tools"], "headers": headers}
        found = self._setup.call(operations.try_url, agent.name, table["name"], **given)
        if found.needs_login:
            raise LoginRequired(found.why)
        if found.why:
            raise NotStarted(found.why)
        return found.tools, found.refused

    def store_secrets(self) -> None:
        if not self.secrets:
            return
        call = self._setup.call
        known = {info.name for info in call(secret_operations.list_) if info.source == "box"}
        for binding, value in self.secrets.items():
            where: dict[str, Any] = {"header": binding.header, "format": binding.format}
            where |= {"endpoints": [binding.place], "agent": binding.agent}
            call(secret_operations.set_, binding.name, value, **where)
            if binding.name not in known:
                self._undo.callback(call, secret_operations.remove, binding.name)
            self._dialog.note(f"the secret {binding.name} is in the vault")

    def _queue_if_secret(self, name: str, value: str) -> bool:
        """If a variable looks secret, queue it for the vault and return True. Raises UsageError."""
        if why := variable_error(name, value):
            raise UsageError(why)
        if not is_for_vault(name, value):
            if CREDENTIAL_NAME.search(name) and value and not value.startswith("/"):
                self._dialog.note(
                    f"the vault cannot store the value of {name}, so it is saved in runtime.toml"
                )
            return False
        secret = self._queue_secret(name, self._spec.secret_place(name), value, format=PLAIN)
        self._env[name] = {"secret": secret}
        return True

    def _queue_secret(self, what: str, place: str, value: str, **how: Any) -> str:
        name = _secret_prefix(self._agent, self._new.name) + what
        if len(name) > SECRET_NAME_CHARS_MAX:
            name = name[: SECRET_NAME_CHARS_MAX - 8] + short_hash(name)
        _checked(check_value, name, value)
        self.secrets[_checked(SecretBinding.parse, name, place, agent=self._agent, **how)] = value
        return name

    def _install(self, package: Package) -> tuple[str, ...]:
        folder = _new_package_folder(self._new.name, self._undo)
        with self._dialog.progress(f"installing {', '.join(package.wanted)}"):
            return packages.install(package, folder, self._dialog.note)


def _new_package_folder(name: str, undo: ExitStack) -> Path:
    above = _make_directory(servers_folder() / "packages", undo)
    folder = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=above))
    undo.callback(shutil.rmtree, folder, ignore_errors=True)
    return folder


def _make_directory(folder: Path, undo: ExitStack) -> Path:
    if not folder.exists():
        _make_directory(folder.parent, undo)
        try:
            folder.mkdir(mode=0o700)
        except OSError as failure:
            why = f"{folder}: {failure.strerror}; set XDG_DATA_HOME to install elsewhere"
            raise UsageError(why) from failure
        if folder.parent.name == "data":  # the others are shared with other servers
            undo.callback(shutil.rmtree, folder, ignore_errors=True)
    return folder


def _program(argv: Sequence[str], rights: permissions.PathRights) -> tuple[str, ...]:
    """Resolve a command's executable, plus its script if the executable is an interpreter."""
    is_path = "/" in argv[0]
    program = permissions.absolute(argv[0]) if is_path else find_program(argv[0], os.environ)
    if program is None or not Path(program).is_file():
        raise UsageError(f"program not found: {argv[0][:200]}")
    if not os.access(program, os.X_OK):
        raise UsageError(f"{program} is not executable; put its interpreter before it")
    script = permissions.absolute(argv[1]) if len(argv) > 1 else ""
    if not (script.endswith((".py", "js", ".ts", ".sh", ".rb")) and Path(script).is_file()):
        return (program,)
    rights.of_script(script)
    return program, script


def _usual_variables(package: Package | None, data: Path) -> dict[str, str]:
    """Return default environment variables for a server, such as HOME and USER (used by git)."""
    found = {"HOME": str(data)}
    with suppress(KeyError, OSError):
        found["USER"] = getpass.getuser()
    if package is not None and package.registry == "pypi":
        found["PYTHONPYCACHEPREFIX"] = str(data / ".cache/python")  # its code is read-only
    for name, (variable, file) in DATA_FILES.items():
        if package is not None and f"{package.wanted[0]}@".startswith(f"{name}@"):
            found[variable] = str(data / file)
    return found


def proposed_reads(
    texts: Mapping[str, str], dialog: Dialog, *, yes: bool, before: Sequence[str] = ()
) -> list[str] | None:
    """Ask the owner to confirm which MCP tools are read-only. Return them, or None if declined.

    The candidates are the tools annotated as read-only in their definitions (`texts`), and those in
    `before`.
    """
    proposed = [
        name for name, text in texts.items() if name in before or operations.hints_reading(text)
    ]
    if not proposed:
        return []
    dialog.note(f"the server says that these tools are read-only: {', '.join(proposed)}")
    question = "Allow them without approval, and ask before every other tool?"
    is_agreed = yes or (dialog.can_ask and dialog.confirm(question))
    return proposed if is_agreed else None


def require_tools(named: Sequence[str], known: Mapping[str, object]) -> None:
    for tool in named:
        if tool not in known:
            raise UsageError(f"no approved tool {tool[:128]!r}; choose from: {', '.join(known)}")


def _checked(function: Any, *arguments: object, **named: object) -> Any:
    try:
        return function(*arguments, **named)
    except MalformedInput as malformed:
        raise UsageError(str(malformed)) from malformed


def needs_assistant(edit: ConfigEdit, named: str | None) -> bool:
    """Return whether the built-in assistant must be created, so that a new MCP server has an agent.

    `named` is the agent that the user chose, or None. The assistant is needed if it does not exist,
    and either the user chose it, or the user chose no agent and the node only has agents that
    cannot use MCP tools.
    """
    names = [agent["name"] for agent in edit.get(("agents",), [])]
    has_only_others = named is None and bool(names) and not _users_of_tools(edit)
    return ASSISTANT not in names and (named == ASSISTANT or has_only_others)


def _users_of_tools(edit: ConfigEdit) -> list[str]:
    """Return the names of the agents that may call MCP tools."""
    without = [key for key, builtin in BUILTINS.items() if Capability.MCP not in builtin.needs]
    agents = (agent for agent in edit.get(("agents",), []) if not _has_own_tools(agent))
    return [agent["name"] for agent in agents if agent.get("builtin") not in without]


def _has_own_tools(agent: Mapping[str, Any]) -> bool:
    """Return whether `agent` is a coding agent that has no MCP servers configured."""
    return agent.get("protocol") == "acp" and not agent.get("mcp_servers")


def _agent(edit: ConfigEdit, named: str | None) -> str:
    names: list[str] = [agent["name"] for agent in edit.get(("agents",), [])]
    users = _users_of_tools(edit) or names
    if named in names or (named is None and len(users) == 1):
        return named or users[0]
    if named is None and names:
        raise UsageError(f"specify the agent with --agent: {', '.join(users)}")
    which = f" {named[:80]!r}" if named else ""
    others = f" (it has {', '.join(names)})" if names else ""
    raise UsageError(
        f"there is no agent{which} in {edit.path}{others}; add the agent first, then its servers",
        hint="akshi-node agents add FILE.py",
    )


def _key_path_of(edit: ConfigEdit, agent: str, name: str) -> KeyPath | None:
    servers = (*edit.agent(agent), "mcp_servers")
    names = [server.get("name") for server in edit.get(servers, [])]
    return (*servers, names.index(name)) if name in names else None


def _known_key_path(edit: ConfigEdit, agent: str, name: str) -> KeyPath:
    key_path = _key_path_of(edit, agent, name)
    if key_path is None:
        raise UsageError(f"{agent} has no server {name[:80]!r}", hint="akshi-node mcp list")
    return key_path


def _take_old(edit: ConfigEdit, agent: str, new: NewServer, dialog: Dialog) -> Mapping[str, Any]:
    """Remove the MCP server called `new.name` from `edit`, and return its table, or {} if absent.

    Raises UsageError if the server exists and `new.replace` is false.
    """
    key_path = _key_path_of(edit, agent, new.name)
    if key_path is None:
        return {}
    if not new.replace:
        remedy = dialog.remedy("choose another name", options="add --replace to replace it")
        raise UsageError(f"{agent} already has a server {new.name}; {remedy}")
    old: Mapping[str, Any] = edit.get(key_path)
    edit.remove(key_path)
    return old


def _grant_mcp(setup: ServerSetup, agent: str) -> None:
    """Grant `mcp` as `agents allow` does, if this first private source may turn labels on."""
    spec = ConfigEdit(setup.config_path).check().agent(agent)
    has_model = Capability.INFERENCE in spec.capabilities
    if has_model and spec.labels is None and not spec.reaches_private_data:
        given = setup.call(agents_operations.allow, agent, [Capability.MCP.value])
        if given.has_new_labels:
            setup.dialog.note(f"labels are now on for {agent}")


def _append(edit: ConfigEdit, agent: str, table: Mapping[str, Any]) -> None:
    edit.append((*edit.agent(agent), "mcp_servers"), table)
    edit.set((*edit.agent(agent), "capabilities", "mcp"), True)


def _forget_rules(edit: ConfigEdit, agent: str, name: str) -> None:
    """Remove the agent's allow rules for the MCP server `name`.

    Otherwise a server that is later added under the same name would inherit them.
    """
    of_labels = [("labels", key) for key in ("allow", "trusted", "public")]
    for keys in (("approval", "mcp", "allow"), *of_labels):
        key_path = (*edit.agent(agent), *keys)
        lines = edit.get(key_path, [])
        own = [
            rule for rule in lines if rule.startswith(f"call-tool {name}/") or rule == f"mcp:{name}"
        ]
        if own:
            edit.set(key_path, [rule for rule in lines if rule not in own])


def _clean_up(
    setup: ServerSetup, agent: str, old: Mapping[str, Any], *, kept: Sequence[str]
) -> None:
    """Delete the package and secrets of a server that was removed or replaced."""
    if not old:
        return
    _delete_package(setup, old.get("argv", ()))
    text = setup.config_path.read_text("utf-8")
    prefix = _secret_prefix(agent, old["name"])
    with suppress(OperatorError):  # the secrets remain if the vault is locked
        for name in {info.name for info in setup.call(secret_operations.list_)} - {*kept}:
            if f"{name}.".startswith(prefix) and name not in text:  # includes `mcp login` tokens
                setup.call(secret_operations.remove, name)


def _delete_package(setup: ServerSetup, argv: Sequence[str]) -> None:
    """Delete the installed package that `argv` starts, unless a configured server still uses it."""
    installed = servers_folder() / "packages"
    text = setup.config_path.read_text("utf-8")
    for word in map(Path, argv[:2]):
        if word.parent.is_relative_to(installed) and word.parent != installed:
            folder = word.relative_to(installed).parts[0]
            if folder != ".." and folder not in text:
                remove_installed(installed / folder)


def _secret_prefix(agent: str, server: str) -> str:
    """Return the prefix for the names of an MCP server's secrets in the vault.

    No server's prefix starts with another's, so a server's secrets can be found by prefix.
    """
    plain = f"mcp.{agent}.{server}."
    is_clear = plain.count(".") == 3 and len(plain) <= SECRET_NAME_CHARS_MAX - 16
    return plain if is_clear else f"mcp-{short_hash(f'{agent}/{server}')}."
