"""Work out the executable, files and environment that a local MCP server needs in its jail."""

import os
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from akshi_mesh.features.mcp.transports import server_failed
from akshi_mesh.process.home import Home, shared_cache
from akshi_mesh.process.installer import SYSTEM_PATH, find_program
from akshi_mesh.process.npm import MODULES
from sandbox.agent_spec import McpServerSpec, download_error
from sandbox.errors import PortRefused
from sandbox.jail.policy import JailPolicy
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url
from sandbox.runtimes.native.program import files_of, jit_bytes_of
from sandbox.runtimes.native.time_zones import with_time_zones

_BY_NAME: Final = re.compile(rb"#!\s*/usr/bin/env\s+(?:-S\s+)?([A-Za-z0-9_][\w.+-]*)")
# In order of preference: a Node or Python exception, then any line that mentions a failure.
_CAUSES: Final = (
    re.compile(r"^[\s|]*[\w.]*(Error|Exception)\b"),
    re.compile(r"error|fail|cannot|denied|not found|no such|must|required", re.IGNORECASE),
)


def hidden_paths(home: Home) -> list[str]:
    """Return the node's paths that must be hidden from every local MCP server."""
    paths = home.path, home.socket_path.parent, home.environments_path, shared_cache(os.environ)
    return [str(path) for path in paths]


def trusted_paths(config: str) -> list[str]:
    """Return the paths of the node's configuration file and Python code.

    A local MCP server must not be able to replace these files, because the node relies on them.
    """
    return [config, sys.executable, *sys.path]


def policy_of(
    spec: McpServerSpec,
    *,
    hidden: Sequence[str],
    trusted: Sequence[str],
    environ: Mapping[str, str],
    from_vault: Sequence[tuple[str, str]] = (),
) -> JailPolicy:
    """Return the jail policy for the local server `spec`.

    Raises:
        AkshiError: the server cannot start; see `why_not_startable`.
    """
    if why := why_not_startable(spec, environ):
        raise server_failed(spec.name, why=why)
    program = find_program(spec.argv[0], environ) or spec.argv[0]
    env = {name: environ[name] for name in spec.env} | dict([*spec.env_values, *from_vault])
    run = [*files_of(program), *_modules_of(program)]
    if Path(program).name == "node":  # the first file among its arguments is the script
        scripts = [word for word in spec.argv[1:] if word.startswith("/") and Path(word).is_file()]
        run += _modules_of(scripts[0]) if scripts else []
    if interpreter := _interpreter_of(program, environ):
        run += files_of(interpreter)
        if (folder := str(Path(interpreter).parent)) not in SYSTEM_PATH:
            env.setdefault("PATH", os.pathsep.join((folder, *SYSTEM_PATH)))
    policy = JailPolicy(
        argv=(program, *spec.argv[1:]),
        env=tuple(env.items()),
        run=tuple(dict.fromkeys(run)),
        read=spec.read,
        write=spec.write,
        hidden=tuple(hidden),
        trusted=tuple(trusted),
        network=spec.network,
        memory_bytes=spec.memory_mb << 20,
        jit_bytes=jit_bytes_of(interpreter or program),
        processes=spec.processes,
    )
    return with_time_zones(policy, environ)


def why_not_startable(
    spec: McpServerSpec, environ: Mapping[str, str], agent: str = "AGENT"
) -> str | None:
    """Return a known reason why the local server `spec` cannot start, or None."""
    if not spec.argv:
        return None
    if why := download_error(spec):
        return why
    if missing := [name for name in spec.env if name not in environ]:
        return f"{missing[0]} is not set in the node's environment"
    if "/" not in spec.argv[0] and find_program(spec.argv[0], environ) is None:
        return f"no program {spec.argv[0]} in the node's PATH; install it, or use its absolute path"
    if _has_lost_python(spec.argv[0]):
        repair = f"akshi-node mcp reinstall {agent}/{spec.name}"
        return f"the Python that it was installed with was removed or upgraded; run: {repair}"
    paths = (*(word for word in spec.argv[:1] if "/" in word), *spec.read, *spec.write)
    return next((f"{path} does not exist" for path in paths if not os.path.exists(path)), None)  # noqa: PTH110 - never raises


def installed_environment(program: str) -> Path | None:
    """Return the virtual environment that contains `program`, if `mcp add` created it."""
    folder = Path(os.path.normpath(program)).parent.parent
    is_ours = folder.match("akshi-mcp/packages/*")
    return folder if is_ours and os.access(folder / "pyvenv.cfg", os.R_OK) else None


def _has_lost_python(program: str) -> bool:
    """Return whether `program` is an MCP server's virtualenv Python that no longer works.

    This happens when the base interpreter is removed, or upgraded to another minor version.
    """
    folder = installed_environment(program)
    if folder is None or Path(program).name != "python":
        return False
    if not os.access(program, os.F_OK):
        return True
    version = re.match(r"python3\.\d+", Path(os.path.realpath(program)).name)
    return version is not None and not any(folder.glob(f"lib/{version[0]}*"))


def variables_from_vault(
    agent: str, spec: McpServerSpec, secrets: SecretsPort | None
) -> list[tuple[str, str]]:
    """Return a server's secret environment variables from the vault, and record their use.

    Raises:
        AkshiError: a secret is unset or revoked.
    """
    found = []
    for variable, name in spec.env_secrets:
        place = Url.parse(spec.secret_place(variable))
        try:
            held = secrets.injections(agent, place, "GET") if secrets else ()
        except PortRefused as refused:
            raise server_failed(spec.name, why=refused.why) from refused
        if not held:
            why = f"secret {name!r} has no value: akshi-node secrets set {name}"
            raise server_failed(spec.name, why=why)
        found.append((variable, held[0].value))
    return found


def cause_in(lines: Sequence[str]) -> str:
    """Return the line of a program's final output that most likely explains why it exited."""
    for pattern in _CAUSES:
        for line in reversed(lines):
            if pattern.search(line):
                return line.strip()
    return lines[-1].strip() if lines else ""


def _modules_of(script: str) -> list[str]:
    """Return the `node_modules` directories that a Node.js script needs.

    This is the outermost `node_modules` above the script (which includes pnpm's `.pnpm`), or else
    the one in the script's project. A symlinked directory is ignored, because the server's author
    could point it anywhere.
    """
    found = []
    for path in {Path(script), Path(os.path.realpath(script))}:
        above = [folder for folder in path.parents if folder.name == MODULES]
        if not above and path.suffix in {".js", ".mjs", ".cjs", ".ts"}:
            projects = [parent for parent in path.parents if (parent / "package.json").is_file()]
            above = [project / MODULES for project in projects[:1]]
        found += [
            str(modules) for modules in above[-1:] if modules.is_dir() and not modules.is_symlink()
        ]
    return found


def _interpreter_of(program: str, environ: Mapping[str, str]) -> str | None:
    """Resolve the interpreter that a script looks up by name, as in `#!/usr/bin/env node`."""
    start = b""
    with suppress(OSError):
        if Path(program).is_file():
            with Path(program).open("rb") as file:
                start = file.read(256)
    if named := _BY_NAME.match(start):
        name = named[1].decode()
    elif start.startswith(b"#!") and MODULES in Path(program).parts:  # a pnpm shell wrapper
        name = "node"
    else:
        return None
    # Nvm puts the interpreter next to the script.
    for found in (str(Path(program).with_name(name)), find_program(name, environ)):
        with suppress(OSError):
            # Accept only a binary. The server's author chose the name, and one of the user's own
            # scripts could contain passwords.
            if found and Path(found).is_file():
                with Path(found).open("rb") as file:
                    if file.read(4) == b"\x7fELF":
                        return found
    return None
