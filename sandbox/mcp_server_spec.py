"""The validated configuration of an agent's MCP servers.

Do not rename the class or its fields: `fingerprint` hashes the names into approvals.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import ClassVar, Final, Literal

from identity.trust import matches
from sandbox.errors import MalformedInput
from sandbox.fingerprint import HASHED_IF_SET, NOT_HASHED

# The same rule as for agents: the name appears in log lines and in `AGENT/SERVER`.
SECRET_PLACES: Final = "https://mcp.invalid/"  # noqa: S105 - see `McpServerSpec.secret_place`
SERVER_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")
# The MCP specification's rule for tool names (2025-11-25, server/tools), except that a leading dot
# is rejected. Allowing only ASCII prevents homoglyph attacks.
TOOL_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_./-]{0,127}")
_TOOL_PATTERN = re.compile(r"[A-Za-z0-9_*][A-Za-z0-9_./*-]{0,127}")
_ENV_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
_PROGRAM = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]*")
URL_PATTERN = re.compile(r"https?://[\x21-\x7e]{1,2040}")

SERVERS_MAX = 16  # MCP servers per agent; each may be a process
ARGUMENTS_MAX = 64  # in an argv
ARGUMENT_CHARS_MAX = 4_096
TOOLS_MAX = 128
ENV_MAX = 32
STARS_MAX = 4  # wildcards per pattern; each multiplies the possible matches
PATHS_MAX = 64
TIMEOUT_S_MIN = 0.1
TIMEOUT_S_MAX = 3_600.0
SERVER_MEMORY_MB_MIN = 16
SERVER_MEMORY_MB_MAX = 16_384
PROCESSES_MAX = 1_024
# Environment variables that hold the node's secrets, or that make a loader run other code.
_RESERVED_ENV = re.compile(r"AKSHI_.*|LD_.*|PYTHON.*|CREDENTIALS_DIRECTORY", re.DOTALL)
# Commands that download a package and run it, with the registry of the package.
PACKAGE_RUNNERS: Final[Mapping[tuple[str, ...], Literal["npm", "pypi"]]] = {
    ("npx",): "npm",
    ("bunx",): "npm",
    ("pnpx",): "npm",
    ("npm", "exec"): "npm",
    ("pnpm", "dlx"): "npm",
    ("yarn", "dlx"): "npm",
    ("uvx",): "pypi",
    ("uv", "tool", "run"): "pypi",
    ("pipx", "run"): "pypi",
}
Ask = Literal["risk", "writes", "always"]
World = Literal["own", "web", "both"]


def variable_error(name: str, value: str) -> str | None:
    """Return why this environment variable cannot be passed to a program, or None if it can."""
    if not _ENV_NAME.fullmatch(name):
        return f"{name[:80]!r} is not a valid environment variable name"
    # Unlike inherited variables, PYTHON* variables with literal values are allowed. The setup
    # instructions of servers often need them, and a literal value leaks nothing about the node.
    if _RESERVED_ENV.fullmatch(name) and not name.startswith("PYTHON"):
        return f"{name} is reserved and cannot be passed to a program"
    if "\0" in value or len(value) > ARGUMENT_CHARS_MAX:
        return f"the value of {name} is too long or contains a NUL"
    return None


@dataclass(frozen=True, slots=True)
class McpServerSpec:
    """The configuration of one MCP server, with its permissions and limits.

    Every list is an allowlist: if empty, nothing is allowed. Paths are absolute, and `env` has only
    the names of inherited variables. The constructor raises MalformedInput for an invalid value.
    """

    # Keys that other MCP clients use. The configuration loader rejects them with this advice.
    GONE: ClassVar[Mapping[str, str]] = {
        **dict.fromkeys(("command", "args"), "use argv = [PROGRAM, ARGUMENT, …]"),
        "headers": "configure a credential header under [[secrets]] for this url",
    }

    #: The name that the agent and `akshi-node mcp` use.
    name: str
    #: The executable, as a path or a name in the node's `PATH`, and its arguments. Paths among the
    #: arguments must be absolute.
    argv: tuple[str, ...] = ()
    #: Instead of `argv`, a remote server (streamable HTTP).
    url: str | None = None
    #: Up to {TOOLS_MAX} tools that the agent may call; `*` is a wildcard. **An empty list allows
    #: none.**
    tools: tuple[str, ...] = ()
    #: The server's only environment variables besides the node's time zone, up to {ENV_MAX}: a list
    #: of names to inherit from the node, or a table with `A = "value"`, `B = true` to inherit, or
    #: `C = { secret = "NAME" }`.
    env: tuple[str, ...] = ()
    #: Up to {PATHS_MAX} paths that the server may read, besides system libraries and its own
    #: program.
    read: tuple[str, ...] = ()
    #: As many that it may also write, but not execute.
    write: tuple[str, ...] = ()
    #: Allow TCP and UDP connections to any address.
    network: bool = False
    #: The timeout per call, up to {TIMEOUT_S_MAX}, after which the server is stopped. Progress
    #: notifications reset only the default.
    timeout_s: float = 30.0
    #: The private memory per process, {SERVER_MEMORY_MB_MIN} to {SERVER_MEMORY_MB_MAX}. Node.js
    #: gets 512 MiB more, which it reserves for compiled code.
    memory_mb: int = 512
    #: The most processes and threads, up to {PROCESSES_MAX}.
    processes: int = 64
    #: [Overrides the issuer](../spec/capabilities.md#oauth) that the server advertises.
    oauth_issuer: str | None = field(default=None, metadata=HASHED_IF_SET)
    # The variables with literal values, and those filled from the vault, with their secret names.
    env_values: tuple[tuple[str, str], ...] = field(default=(), metadata=HASHED_IF_SET)
    env_secrets: tuple[tuple[str, str], ...] = field(default=(), metadata=HASHED_IF_SET)
    #: Which calls [need approval](capabilities/mcp.md#which-calls-need-approval).
    ask: Ask = field(default="risk", metadata=HASHED_IF_SET)
    #: For labels, [what a networked or remote server can
    #: access](operation.md#labels-and-mcp-servers).
    world: World = field(default="both", metadata=HASHED_IF_SET)
    # Whether each progress report restarts the timeout: true unless the owner configured one.
    renews_timeout: bool = field(default=True, metadata=NOT_HASHED)

    def __post_init__(self) -> None:
        if not SERVER_NAME.fullmatch(self.name):
            raise self._malformed(
                "name", "expected 1 to 64 letters, digits, _, . or -, not starting with . or -"
            )
        if bool(self.argv) == (self.url is not None):
            raise self._malformed("argv", "expected either an argv or a url")
        self._check_program()
        self._check_urls()
        self._check_list("tools", self.tools, TOOLS_MAX, _TOOL_PATTERN)
        if any(pattern.count("*") > STARS_MAX for pattern in self.tools):
            raise self._malformed("tools", f"more than {STARS_MAX} * in a pattern")
        self._check_env()
        self._check_paths("read", self.read)
        self._check_paths("write", self.write)
        self._check_range("timeout_s", self.timeout_s, TIMEOUT_S_MIN, TIMEOUT_S_MAX, " seconds")
        self._check_range("memory_mb", self.memory_mb, SERVER_MEMORY_MB_MIN, SERVER_MEMORY_MB_MAX)
        self._check_range("processes", self.processes, 1, PROCESSES_MAX)

    def allows(self, tool: str) -> bool:
        """Return whether a name or pattern in `tools` matches `tool`.

        >>> spec = McpServerSpec("files", argv=("/bin/server",), tools=("read_*",))
        >>> spec.allows("read_file"), spec.allows("write_file")
        (True, False)
        """
        return bool(TOOL_NAME.fullmatch(tool)) and any(
            matches(pattern, tool) for pattern in self.tools
        )

    def lists_exactly(self, tool: str) -> bool:
        """Return whether the `tools` allowlist names `tool` exactly, rather than by a wildcard."""
        return tool in self.tools

    def secret_place(self, variable: str) -> str:
        """Return a placeholder URL for the secret that fills the environment variable `variable`.

        The vault binds every secret to a URL. This one has a `.invalid` host name, which no real
        server can have or get a certificate for (RFC 6761 §6.4).
        """
        return f"{SECRET_PLACES}{self.name}/{variable}"

    def _check_program(self) -> None:
        if len(self.argv) > ARGUMENTS_MAX:
            raise self._malformed("argv", f"more than {ARGUMENTS_MAX} arguments")
        for word in self.argv:
            if "\0" in word or len(word) > ARGUMENT_CHARS_MAX:
                raise self._malformed("argv", "an argument is too long or contains a NUL")
        if self.argv and not (is_absolute(self.argv[0]) or _PROGRAM.fullmatch(self.argv[0])):
            why = f"expected the name or path of a program, not {self.argv[0][:80]!r}"
            raise self._malformed("argv", why)
        has_env = self.env or self.env_values or self.env_secrets
        if self.url is not None and (has_env or self.read or self.write or self.network):
            raise self._malformed(
                "url",
                "env, read, write and network only apply to a local server (argv), not to a url",
            )

    def _check_urls(self) -> None:
        if self.url is not None and not URL_PATTERN.fullmatch(self.url):
            raise self._malformed("url", "expected https://host/path in ASCII, without spaces")
        issuer = self.oauth_issuer
        if issuer is not None and not (self.url and URL_PATTERN.fullmatch(issuer)):
            why = "expected https://host/path, for a server with a url"
            raise self._malformed("oauth_issuer", why)

    def _check_env(self) -> None:
        self._check_list("env", self.env, ENV_MAX, _ENV_NAME)
        for name in self.env:
            if _RESERVED_ENV.fullmatch(name):
                why = f"{name} is reserved and cannot be passed to a program"
                raise self._malformed("env", why)
        secret_variables = [(name, "") for name, _ in self.env_secrets]  # values are in the vault
        for name, value in (*self.env_values, *secret_variables):
            if problem := variable_error(name, value):
                raise self._malformed("env", problem)

    def _check_range(self, key: str, value: float, low: float, high: float, unit: str = "") -> None:
        # Negated, so that NaN also fails the check.
        if not low <= value <= high:
            raise self._malformed(key, f"expected {low:g} to {high:g}{unit}")

    def _check_list(
        self, key: str, entries: tuple[str, ...], limit: int, form: re.Pattern[str]
    ) -> None:
        if len(entries) > limit:
            raise self._malformed(key, f"more than {limit} entries")
        for entry in entries:
            if not form.fullmatch(entry):
                raise self._malformed(key, f"{entry[:80]!r} is not a valid name")

    def _check_paths(self, key: str, paths: tuple[str, ...]) -> None:
        if len(paths) > PATHS_MAX:
            raise self._malformed(key, f"more than {PATHS_MAX} paths")
        for path in paths:
            if not is_absolute(path):
                raise self._malformed(key, f"expected an absolute path, not {path[:80]!r}")
            if len(PurePosixPath(path).parts) == 1:
                raise self._malformed(key, "/ would expose the entire file system")

    def _malformed(self, key: str, why: str) -> MalformedInput:
        return MalformedInput(why, what="mcp server", text=self.name, key=key)


def download_error(spec: McpServerSpec) -> str | None:
    """Return an error message if an MCP server must download its package but has no network."""
    is_offline = "--offline" in spec.argv or "--no-install" in spec.argv
    if not spec.argv or spec.network or is_offline:
        return None
    command = (PurePosixPath(spec.argv[0]).name, *spec.argv[1:])
    runner = next((words for words in PACKAGE_RUNNERS if command[: len(words)] == words), None)
    if runner is None:
        return None
    runner_name = " ".join(runner)
    return (
        f"{runner_name} downloads its package at each start, and the jail has no network; install"
        f" it once: akshi-node mcp add {spec.name} --agent AGENT --replace -- {runner_name} …"
    )


def is_absolute(path: str) -> bool:
    """Return whether `path` is absolute, and has no NUL and no `..`."""
    return path.startswith("/") and "\0" not in path and ".." not in PurePosixPath(path).parts
