"""The `service install` and `service remove` commands, which manage a node's systemd unit.

Root gets a system unit, and other users get a user unit.
"""

import hashlib
import os
import re
import shutil
import stat
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import click

from akshi_mesh.api.findings import passed, warned
from akshi_mesh.cli import output
from akshi_mesh.cli.background_node import start_node, stop_node
from akshi_mesh.cli.keep import keep, note_other_config
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.commands.service import handover, lingering, wsl
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.process.home import Home
from akshi_mesh.process.installation import installed_command
from identity.files import replace_file
from sandbox.builtin import ASSISTANT

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.config.model import Config

# The unit avoids directives that create namespaces, because the agents' jail has to create its own.
# It also omits RestrictSUIDSGID, which would block the openat2 calls that serve agents' file
# access.
UNIT: Final = """\
# To remove it: akshi-node service remove
[Unit]
Description=Akshi mesh node
# Keep restarting, because the cause of a crash, such as a full disk, can last a while.
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
ExecReload=/bin/kill -HUP $MAINPID
Restart=on-failure
RestartSec=5
# Restarting does not fix an invalid configuration or a refused start.
RestartPreventExitStatus=2 3
KillMode=mixed
# If the OOM killer kills an agent, the node keeps running.
OOMPolicy=continue
# Each agent with a workspace gets its own cgroup.
Delegate=memory pids
TimeoutStartSec=300
# In-flight prompts and requests get 30 s to finish.
TimeoutStopSec=45
PassEnvironment=AKSHI_SPEND_KILL_SWITCH AKSHI_PASSPHRASE_FILE
UMask=0077
LimitCORE=0
NoNewPrivileges=yes
LockPersonality=yes
RestrictRealtime=yes
SystemCallArchitectures=native

[Install]
WantedBy={target}
"""

# Environment variables that the unit inherits. They hold paths, never secrets.
_KEPT_PATHS: Final = ("AKSHI_PASSPHRASE_FILE", "SSL_CERT_FILE", "SSL_CERT_DIR")
_INSTALL: Final = "akshi-node service install"
_ESCAPES: Final = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "%": "%%", "$": "$$"}


class _EarlierUnit(NamedTuple):
    """The unit file that an installation replaces."""

    content: bytes
    mode: int
    is_enabled: bool


def register(app: click.Group) -> None:
    command(app, "install")(install)
    command(app, "remove")(remove)


def install(
    session: Session,
    *,
    only_print: Annotated[
        bool, Option("--print", help="Print the unit instead of installing it.")
    ] = False,
    listen: Annotated[
        str | None,
        Option(
            "--listen",
            metavar="HOST:PORT",
            help="Save this listen address, or `off`, in runtime.toml.",
        ),
    ] = None,
) -> None:
    """Start the node now and at every boot, as a systemd service.

    The service takes over from a node that runs in the background.

    Example: akshi-node service install
    """
    session.require_home()
    if only_print and listen is not None:
        raise UsageError("--listen cannot be combined with --print, which changes nothing")
    # Validate the configuration now, so that errors do not end up hidden in systemd's journal.
    config = session.config().with_command_line(listen=listen, peers=())
    _note_differences(session, config)
    if only_print:
        output.print_lines(*_unit_for(session, config).splitlines())
        return
    _require_systemd()
    require_replaceable(session, config)
    keep(session, listen=listen)
    install_unit(session, config)


def install_unit(session: Session, config: Config) -> None:
    """Write, enable and start the unit, and print the result."""
    path = unit_path(session.home)
    earlier = None
    if path.is_file():
        mode = stat.S_IMODE(path.stat().st_mode)
        earlier = _EarlierUnit(path.read_bytes(), mode, _is_enabled(path))
    path.parent.mkdir(parents=True, exist_ok=True)
    replace_file(path, _unit_for(session, config).encode(), mode=0o644)
    _systemctl("daemon-reload")
    _systemctl("enable", path.name)
    starts = not _scope() or lingering.enable()
    state = f"is running, and starts with {'WSL' if wsl.is_wsl() else 'the machine'}"
    if not handover.is_detached(session.home):
        _systemctl("restart", path.name)
        state = state if starts else f"is running, but {lingering.CONSEQUENCE}"
    elif starts:
        _take_over(session, path, earlier)
    else:  # the background node outlives a logout, and the service would not
        state = "does not start with the machine yet; the node keeps running in the background"
    result = {"unit": str(path), "starts_with_machine": starts and not wsl.is_wsl()}
    session.answer(result, text=f"{path.name} {state}")
    if wsl.is_wsl():
        output.note(wsl.LIMITATION)
        output.hint(wsl.REMEDY)
    options = " ".join(_scope())
    output.note(f"to follow the log: journalctl {options} -u {path.name} -f".replace("  ", " "))
    if not starts:
        output.hint(lingering.remedy())


def require_replaceable(session: Session, config: Config) -> None:
    """Raise Refused if the node is running, and a service with `config` cannot take over."""
    why = None
    if handover.is_detached(session.home):
        why = handover.obstacle(session, config, _missing_variables(config))
    elif session.home.is_held() and not unit_path(session.home).exists():
        why = "the node is already running outside systemd"
    if why:
        raise Refused(f"cannot install the service: {why}", hint="akshi-node stop")


def _take_over(session: Session, path: Path, earlier: _EarlierUnit | None) -> None:
    """Replace the background node with the unit at `path`.

    If the unit fails to start, restore the background node and any `earlier` unit.
    """
    with output.progress("moving the node into the service"):
        stop_node(session)
        try:
            _systemctl("restart", path.name)
        except Refused as failure:
            refusal = failure
        else:
            return
    if earlier and earlier.is_enabled:
        _systemctl("stop", path.name)  # systemd would keep restarting it
    else:
        _systemctl("disable", "--now", path.name)
    if earlier:
        replace_file(path, earlier.content, mode=earlier.mode)
        _systemctl("daemon-reload")
    else:
        path.unlink()
    if start_node(session, listen=None, is_quiet=True):
        output.note("the service did not start, so the node runs in the background again")
    raise refusal


def remove(session: Session) -> None:
    """Stop the node and remove its systemd unit. The node's data is kept.

    Example: akshi-node service remove
    """
    path = unit_path(session.home)
    if not path.exists():
        raise Refused("no service is installed for this home", hint=_INSTALL)
    _require_systemd()
    _systemctl("disable", "--now", path.name)
    path.unlink()
    _systemctl("daemon-reload")
    session.answer({"unit": str(path)}, text=f"removed {path.name}")


def findings(home: Home, config: Config | None) -> list[Finding]:
    """Report whether the node starts at boot.

    That is the owner's choice, so nothing fails. A missing unit is only reported for an assistant.
    """
    path = unit_path(home)
    if not os.path.exists(path):  # noqa: PTH110 - it never raises
        has_assistant = config and any(agent.builtin == ASSISTANT for agent in config.agents)
        if not (has_assistant and has_manager()):
            return []
        why = "not installed, so the assistant stays off after a reboot"
        return [warned("service", why, _INSTALL)]
    if not _is_enabled(path):
        why = f"{path.name} is disabled, and does not start with the machine"
        return [warned("service", why, _INSTALL)]
    if _scope() and not lingering.is_enabled():
        remedy = lingering.remedy()
        why = f"{path.name} needs lingering, or else {lingering.CONSEQUENCE}; run: {remedy}"
        return [warned("service", why, remedy)]
    if wsl.is_wsl():
        return [warned("service", f"{path.name} starts with WSL, but {wsl.LIMITATION}", wsl.REMEDY)]
    return [passed("service", f"{path.name} starts with the machine")]


def unit(home: Home, config: str | None, variables: Mapping[str, str] | None = None) -> str:
    """Render the systemd unit for `home`, with `variables` in its environment."""
    from sandbox.runtimes.obstacles import has_apparmor_restriction

    # The AppArmor profile applies to the akshi-node executable, not to Python.
    program = installed_command() if has_apparmor_restriction() else None
    argv = [str(program)] if program else [sys.executable, "-I", "-m", "akshi_mesh"]
    argv += ["run", "--await-address", "--home", str(home.path)]
    if config is not None:
        argv += ["-c", config]
    environment = "".join(  # systemd does not expand $ in Environment= lines
        f"Environment={_quoted(f'{name}={value}').replace('$$', '$')}\n"
        for name, value in (variables or {}).items()
    )
    command = " ".join(map(_quoted, argv))
    text = UNIT.format(command=command, target=_target())
    return text.replace("\nUMask=", f"\n{environment}UMask=")


def _unit_for(session: Session, config: Config) -> str:
    return unit(session.home, config.source if session.config_path else None, _variables(config))


def _variables(config: Config) -> dict[str, str]:
    """Return the environment variables that the service needs to inherit from this shell."""
    found = {
        name: str(Path(os.environ[name]).absolute()) for name in _KEPT_PATHS if os.getenv(name)
    }
    if zone := os.getenv("TZ"):  # schedules and the assistant's date follow it
        found["TZ"] = zone
    servers = [server for agent in config.agents for server in agent.mcp_servers]
    if "PATH" in os.environ and any(
        server.argv and "/" not in server.argv[0] for server in servers
    ):
        found["PATH"] = os.environ["PATH"]
    return found


def _note_differences(session: Session, config: Config) -> None:
    """Warn about settings and environment variables that the service will not inherit."""
    note_other_config(session)
    listen = config.mesh.listen
    if listen is not None and listen.is_local and not config.mesh.brokers:
        output.note(
            f"{listen} is only reachable from this machine; to accept remote connections, "
            "add --listen :4820"
        )
    if names := ", ".join(_missing_variables(config)):
        output.note(f"the service does not inherit {names} from this shell")
        output.hint(
            "store each value in the vault (docs/howto/operation.md), or in a systemd drop-in"
        )


def _missing_variables(config: Config) -> list[str]:
    """List the environment variables that `config` needs, and that the service does not get."""
    needed = {source.variable for source in config.secrets if source.variable}
    needed |= {
        name for agent in config.agents for server in agent.mcp_servers for name in server.env
    }
    return sorted(needed - _variables(config).keys())


def unit_path(home: Home) -> Path:
    """Return the unit file's path. Its name has a unique suffix unless `home` is the default."""
    is_default = home.path == Home.find(None, {**os.environ, "AKSHI_HOME_DIR": ""}).path
    name = re.sub(r"[^A-Za-z0-9_.-]", "_", home.path.name)
    digest = hashlib.blake2b(os.fsencode(home.path), digest_size=3).hexdigest()
    suffix = "" if is_default else f"-{name}-{digest}"
    if _scope():
        config = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
        return Path(config) / "systemd" / "user" / f"akshi-node{suffix}.service"
    return Path(f"/etc/systemd/system/akshi-node{suffix}.service")


def _is_enabled(path: Path) -> bool:
    return os.path.lexists(path.with_name(f"{_target()}.wants") / path.name)


def _scope() -> list[str]:
    return [] if os.geteuid() == 0 else ["--user"]


def _target() -> str:
    return "default.target" if _scope() else "multi-user.target"


def _quoted(word: str) -> str:
    """Quote `word` for an ExecStart line, where systemd expands %, $ and C escapes."""
    return '"' + "".join(_ESCAPES.get(character, character) for character in word) + '"'


def has_manager() -> bool:
    """Return whether a service manager answers. A user's does not after `su`, for example."""
    try:
        _require_systemd()
        _systemctl("show", "--property=Version")
    except Refused:
        return False
    return True


def _require_systemd() -> None:
    if shutil.which("systemctl") is None or not Path("/run/systemd/system").exists():
        raise Refused("systemd is not running on this machine", hint="akshi-node run --detach")


def _systemctl(*argv: str) -> None:
    done = subprocess.run(
        [shutil.which("systemctl") or "systemctl", *_scope(), *argv],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        first_line = (done.stderr.strip().splitlines() or ["no error output"])[0]
        raise Refused(f"systemctl {' '.join(argv)} failed: {first_line}", hint=_remedy())


def _remedy() -> str:
    from sandbox.runtimes.obstacles import has_selinux

    if has_selinux() and not _scope() and sys.executable.startswith(("/root/", "/home/")):
        return "SELinux keeps system services out of home directories; install with pipx --global"
    return " ".join(["journalctl", *_scope(), "-e -u 'akshi-node*'"])
