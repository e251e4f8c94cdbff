"""The `service install` and `service remove` commands, which manage a node's systemd unit.

Root gets a system unit, and other users get a user unit.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.keep import keep, note_other_config
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.service import lingering
from akshi_mesh.process.home import Home
from akshi_mesh.process.installation import installed_command
from identity.files import replace_file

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
_ESCAPES: Final = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "%": "%%", "$": "$$"}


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

    Example: akshi-node service install
    """
    session.require_home()
    if only_print and listen is not None:
        raise UsageError("--listen cannot be combined with --print, which changes nothing")
    # Validate the configuration now, so that errors do not end up hidden in systemd's journal.
    config = session.config().with_command_line(listen=listen, peers=())
    text = unit(session.home, config.source if session.config_path else None, _variables(config))
    _note_differences(session, config)
    if only_print:
        output.print_lines(*text.splitlines())
        return
    _require_systemd()
    if session.home.is_held() and not unit_path(session.home).exists():
        raise Refused(
            "cannot install the service: the node is already running outside systemd",
            hint="akshi-node stop",
        )
    keep(session, listen=listen)
    path = unit_path(session.home)
    path.parent.mkdir(parents=True, exist_ok=True)
    replace_file(path, text.encode(), mode=0o644)
    _systemctl("daemon-reload")
    _systemctl("enable", path.name)
    starts = not _scope() or lingering.enable()
    _systemctl("restart", path.name)
    state = "and starts with the machine" if starts else f"but {lingering.CONSEQUENCE}"
    session.answer(
        {"unit": str(path), "starts_with_machine": starts}, text=f"{path.name} is running, {state}"
    )
    options = " ".join(_scope())
    output.note(f"to follow the log: journalctl {options} -u {path.name} -f".replace("  ", " "))
    if not starts:
        output.hint(lingering.remedy())


def remove(session: Session) -> None:
    """Stop the node and remove its systemd unit. The node's data is kept.

    Example: akshi-node service remove
    """
    path = unit_path(session.home)
    if not path.exists():
        raise Refused("no service is installed for this home", hint="akshi-node service install")
    _require_systemd()
    _systemctl("disable", "--now", path.name)
    path.unlink()
    _systemctl("daemon-reload")
    session.answer({"unit": str(path)}, text=f"removed {path.name}")


def findings(home: Home) -> "list[Finding]":
    """Report whether the systemd unit for `home` starts at boot. Empty if there is no unit."""
    path = unit_path(home)
    if not os.path.exists(path):  # noqa: PTH110 - it never raises
        return []
    why = f"{path.name} starts with the machine"
    if not os.path.lexists(path.with_name(f"{_target()}.wants") / path.name):
        why = f"{path.name} is disabled, and does not start with the machine"
    elif _scope() and not lingering.is_enabled():
        why = (
            f"{path.name} needs lingering, or else {lingering.CONSEQUENCE}; run: "
            f"{lingering.remedy()}"
        )
    # Either may be the owner's choice, so `doctor` does not fail for it.
    return [{"what": "service", "ok": True, "why": why, "remedy": ""}]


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


def _variables(config: "Config") -> dict[str, str]:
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


def _note_differences(session: Session, config: "Config") -> None:
    """Warn about settings and environment variables that the service will not inherit."""
    note_other_config(session)
    listen = config.mesh.listen
    if listen is not None and listen.is_local and not config.mesh.brokers:
        output.note(
            f"{listen} is only reachable from this machine; to accept remote connections, "
            "add --listen :4820"
        )
    needed = {source.variable for source in config.secrets if source.variable}
    needed |= {
        name for agent in config.agents for server in agent.mcp_servers for name in server.env
    }
    if names := ", ".join(sorted(needed - _variables(config).keys())):
        output.note(f"the service does not inherit {names} from this shell")
        output.hint(
            "store each value in the vault (docs/reference/secrets.md), or in a systemd drop-in"
        )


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


def _scope() -> list[str]:
    return [] if os.geteuid() == 0 else ["--user"]


def _target() -> str:
    return "default.target" if _scope() else "multi-user.target"


def _quoted(word: str) -> str:
    """Quote `word` for an ExecStart line, where systemd expands %, $ and C escapes."""
    return '"' + "".join(_ESCAPES.get(character, character) for character in word) + '"'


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
