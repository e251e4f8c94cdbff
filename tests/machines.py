"""Make a process see a different machine: one without some system calls, macOS, or Windows.

Most functions return Python statements, which `command` runs before `akshi-node`. `macos_python`
makes a Python whose every process sees macOS.
"""

import site
import sys
import sysconfig
import venv
from pathlib import Path

from sandbox.kernel import seccomp
from sandbox.kernel.seccomp import ALLOW, IF_ANY_BIT, IF_EQUAL, LOAD, RETURN, Program, low

_NEWUSER = 0x1000_0000
_NUMBERS = {  # on x86_64, on aarch64
    "unshare": (272, 97),
    "mount": (165, 40),
    "personality": (135, 92),
    "sched_setscheduler": (144, 119),
    "openat2": (437, 437),
    "seccomp": (317, 277),
    "landlock_create_ruleset": (444, 444),
}
# Under root, the jail is probed as an ordinary user.
ORDINARY = """
import os
from sandbox.runtimes.native import program
if os.geteuid() == 0:
    who = "/usr/bin/setpriv", "--reuid=23456", "--regid=23456", "--clear-groups"
    python, *words = program.COMMAND
    program.probe.__defaults__ = ((*who, os.path.realpath(python), *words),)
    os.geteuid = lambda: 23_456
"""
MACOS = Path(__file__).with_name("macos.py").read_text(encoding="utf-8")
WINDOWS = """
import asyncio, multiprocessing, os, select, shutil, signal, socket, ssl, subprocess, sys, uuid
import anyio._backends._asyncio, cffi, nacl.signing  # their builds for Linux cannot pretend
sys.platform = "win32"
sys.modules.update(dict.fromkeys("fcntl grp pty pwd resource syslog termios tty".split()))
for module, names in {
    os: "fork register_at_fork geteuid getuid getegid fchown killpg sysconf uname fdatasync"
        " O_CLOEXEC O_NOFOLLOW O_NONBLOCK O_DIRECTORY O_PATH",
    select: "poll POLLIN POLLOUT",
    signal: "SIGUSR1 SIGUSR2 SIGKILL SIGHUP SIGALRM SIGCHLD SIGPIPE",
    socket: "SO_PEERCRED MSG_DONTWAIT",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
ssl.enum_certificates = lambda store: []
"""


def command(*statements: str) -> tuple[str, ...]:
    main = "import sys; from akshi_mesh.program.main import main; sys.exit(main())"
    return sys.executable, "-c", "\n".join((*statements, main))


def macos_python(folder: Path) -> Path:
    """Make an environment with our packages and the stand-in for macOS; return its Python."""
    venv.create(folder, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(folder)}))
    (packages / "macos.py").write_text(MACOS)
    ours = "; ".join(f"site.addsitedir({directory!r})" for directory in site.getsitepackages())
    (packages / "macos.pth").write_text(f"import site; {ours}; import macos\n")
    return folder / "bin" / "python"


def failing(call: str, error: int, *, argument: int = 0, value: int | None = None) -> Program:
    """Make `call` fail with `error`. With `value`, fail only for that argument."""
    number = _NUMBERS[call][seccomp.table() is not seccomp.X86_64]
    check = [] if value is None else [(LOAD, 0, 0, low(argument)), (IF_EQUAL, 0, 1, value)]
    refusal = [*check, (RETURN, 0, 0, 0x5_0000 | error)]
    return [(LOAD, 0, 0, 0), (IF_EQUAL, 0, len(refusal), number), *refusal]


def user_namespaces_without_rights() -> Program:
    """As on Ubuntu, `unshare` appears to succeed, but the uid map cannot be written."""
    *start, _, nothing = failing("unshare", 0, value=0)
    return [*start, (IF_ANY_BIT, 0, 1, _NEWUSER), nothing]


def filtered(*rules: Program) -> str:
    table = seccomp.table()
    assert table is not None
    program = [*seccomp.preamble(table), *sum(rules, []), (RETURN, 0, 0, ALLOW)]  # noqa: RUF017
    return f"""
from sandbox.kernel import libc, seccomp
libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
seccomp.install(seccomp.table(), {program})
"""


def with_settings(root: Path, files: dict[str, str]) -> str:
    """Show these files, and no others, to the code that explains obstacles."""
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")
    return f"""
import pathlib; from sandbox.runtimes import obstacles
obstacles.ROOT = pathlib.Path({str(root)!r})
"""
