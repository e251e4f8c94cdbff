"""Parse a server's start instructions (a *recipe*): a command, a URL, or `mcpServers` JSON."""

import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Any, Final, Literal

from akshi_mesh.errors import UsageError
from akshi_mesh.features.mcp import jsonc
from sandbox.agent_spec import PACKAGE_RUNNERS

JSON_STARTS: Final = ("{", '"', "```")
_LISTS: Final = ("mcp", "mcpServers", "servers", "context_servers")  # the keys that editors use
_URLS: Final = ("url", "serverUrl", "httpUrl")
_FENCE: Final = re.compile(r"^```.*", re.MULTILINE)
_JSON_KEY: Final = re.compile(r'"[^"]*"\s*:')
_VARIABLE: Final = re.compile(r"\$\{(?:env:)?(\w+)(?::-([^${}]*))?\}")
_PLACEHOLDER: Final = re.compile(
    r"<[^<>]*>|\$\{[^${}]*\}|\byour[-_ ]|[-_ ]here$|^(\.\.\.|…)$|^xxxx", re.IGNORECASE
)
# Options of npx, uvx and pipx: first those that are ignored, then those that take a value.
_PASSED_OVER: Final = frozenset(
    {"-y", "--yes", "-q", "--quiet", "--silent", "--refresh", "--no-cache", "--isolated", "--bun"}
)
_OPTIONS: Final = {
    "npm": {"-p": "from", "--package": "from"},
    "pypi": {
        **{"--from": "from", "--spec": "from", "--with": "with", "-w": "with"},
        **{"-p": "python", "--python": "python"},
    },
}


@dataclass(frozen=True, slots=True)
class Recipe:
    """An MCP server's launch settings, as given in its documentation.

    A local server has a command, `argv`, and a remote one has a `url`. `optional` names the
    variables that are written as `${NAME:-}`, so an empty value is not a blank to fill in.
    """

    argv: tuple[str, ...] = ()
    url: str | None = None
    env: Mapping[str, str] = field(default_factory=dict, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    optional: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Package:
    """The packages that an npx or uvx command would install, and the program that it would run.

    If `command` is None, the program is the executable of the first package in `wanted`.
    """

    registry: Literal["npm", "pypi"]
    wanted: tuple[str, ...]
    command: str | None
    arguments: tuple[str, ...]
    python: str | None = None


def from_text(text: str, name: str, variables: Mapping[str, str]) -> Recipe:
    """Parse pasted text, which may be JSON, a URL or a command. Raises UsageError."""
    bare = _FENCE.sub("", text).strip()
    if bare.startswith(("{", "//")) or _JSON_KEY.match(bare):
        return from_json(text, name, variables)
    try:
        return from_argv(shlex.split(bare.replace("\\\n", " ")))
    except ValueError as failure:
        raise UsageError(f"could not parse the server command: {failure}") from failure


def from_argv(argv: Sequence[str]) -> Recipe:
    """Build an MCP server's launch settings from a command or a single URL. Raises UsageError."""
    if len(argv) > 2 and argv[0] in {"cmd", "cmd.exe"} and argv[1].lower() == "/c":
        argv = argv[2:]
    if not argv or not argv[0]:
        raise UsageError("the server command is empty; specify how to start the MCP server")
    if re.match(r"https?://", argv[0], re.IGNORECASE):
        if len(argv) > 1:
            raise UsageError(
                "an MCP server given as a URL takes no arguments; put options before --"
            )
        return Recipe(url=argv[0])
    if PurePosixPath(argv[0]).name in {"docker", "podman"}:
        raise UsageError(
            "a container cannot start in the jail; use the README's npx or uvx "
            "instructions, or run the container yourself and pass its URL"
        )
    return Recipe(tuple(argv))


def from_json(text: str, name: str, variables: Mapping[str, str]) -> Recipe:
    """Parse the JSON `text` and return its only MCP server, or the one called `name`.

    Raises UsageError.
    """
    entry = _entry(_parsed(text), name)

    def expanded(reference: re.Match[str]) -> str:
        return variables.get(reference[1], reference[0] if reference[2] is None else reference[2])

    def filled(value: object) -> str:
        if not isinstance(value, str | int | float):
            raise UsageError(
                "command, args, env and headers in the server's JSON must contain strings"
            )
        written = str(value).lower() if isinstance(value, bool) else str(value)
        return _VARIABLE.sub(expanded, written)

    def table(key: str) -> dict[str, str]:
        return {item: filled(value) for item, value in _of_kind(entry, key, dict).items()}

    def optional(key: str) -> frozenset[str]:
        written = _of_kind(entry, key, dict)
        empty = (item for item, value in table(key).items() if not value)
        return frozenset(item for item in empty if written[item].endswith(":-}"))

    if url := next((entry[key] for key in _URLS if entry.get(key)), None):
        unset = optional("headers")
        headers = {item: value for item, value in table("headers").items() if item not in unset}
        return Recipe(url=filled(url), headers=headers)
    command = entry.get("command", "")
    arguments = _of_kind(entry, "args", list)
    if isinstance(command, str) and not arguments and not command.startswith("/"):
        try:
            command = shlex.split(command)
        except ValueError as failure:
            raise UsageError(f"could not parse the server's 'command': {failure}") from failure
    argv = [*(command if isinstance(command, list) else [command]), *arguments]
    recipe = from_argv([filled(word) for word in argv])
    return Recipe(recipe.argv, recipe.url, env=table("env"), optional=optional("env"))


def server_names(text: str) -> list[str]:
    """Return the names of the MCP servers in the JSON `text`. Raises UsageError if it has none."""
    return list(_servers(_parsed(text)))


def is_placeholder(value: str) -> bool:
    """Return whether `value` looks like a README placeholder that the user should replace.

    >>> is_placeholder("<YOUR_TOKEN>"), is_placeholder("info")
    (True, False)
    """
    return bool(_PLACEHOLDER.search(value))


def package_of(argv: Sequence[str]) -> Package | None:
    """Return the package that a runner such as npx or uvx would fetch, or None for other commands.

    Raises:
        UsageError: the command has an unsupported option, or no package.
    """
    argv = [PurePosixPath(argv[0]).name, *argv[1:]]
    runner = next(
        (prefix for prefix in PACKAGE_RUNNERS if tuple(argv[: len(prefix)]) == prefix), None
    )
    if runner is None:
        return None
    registry = PACKAGE_RUNNERS[runner]
    rest = argv[len(runner) :]
    given: dict[str, list[str]] = {"from": [], "with": [], "python": []}
    while rest and rest[0].startswith("-"):
        option, has_value, value = rest.pop(0).partition("=")
        if option in _OPTIONS[registry] and (has_value or rest):
            given[_OPTIONS[registry][option]].append(value if has_value else rest.pop(0))
        elif option != "--" and option not in _PASSED_OVER:
            raise UsageError(f"{runner[0]} {option[:40]}: this option is not supported")
    if not rest:
        raise UsageError(f"{' '.join(runner)} needs a package name")
    first, *arguments = rest
    if runner == ("npm", "exec") and arguments[:1] == ["--"]:
        del arguments[0]
    wanted = (*(given["from"] or [first]), *given["with"])
    command = first if given["from"] else None
    python = next(iter(given["python"]), None)
    return Package(registry, wanted, command, tuple(arguments), python)


def _parsed(text: str) -> Any:
    text = _FENCE.sub("", text).strip()
    try:
        return jsonc.read(f"{{{text}\n}}" if text.startswith('"') else text)
    except (ValueError, RecursionError) as failure:
        raise UsageError(f"could not parse the server's JSON: {failure}") from failure


def _servers(found: Any) -> dict[str, Any]:
    """Return the servers in a JSON value by name. A server without a name is called "server"."""
    for key in _LISTS:
        if isinstance(found, dict) and key in found and not _is_server(found[key]):
            found = found[key]
    if _is_server(found):
        return {"server": found}
    listed = found.items() if isinstance(found, dict) else ()
    servers = {key: entry for key, entry in listed if _is_server(entry)}
    if not servers:
        raise UsageError('this JSON has no server with a "command" or a "url"')
    return servers


def _entry(found: Any, name: str) -> dict[str, Any]:
    servers = _servers(found)
    if name not in servers and len(servers) > 1:
        raise UsageError(
            "this JSON has several servers; use one of these as the name: "
            f"{', '.join(servers)[:200]}"
        )
    return dict(servers.get(name) or next(iter(servers.values())))


def _is_server(found: object) -> bool:
    keys = ("command", *_URLS)
    return isinstance(found, dict) and any(isinstance(found.get(key), str | list) for key in keys)


def _of_kind(entry: Mapping[str, Any], key: str, kind: type) -> Any:
    value = entry.get(key) or kind()
    if not isinstance(value, kind):
        raise UsageError(
            f"the server's {key!r} must be {'a list' if kind is list else 'an object'}"
        )
    return value
