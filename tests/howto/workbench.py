"""Run a how-to page in a directory with a home and a terminal."""

import contextlib
import io
import os
import re
import shlex
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from unittest.mock import patch

from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main
from testnet.processes import COMMAND
from tests import forks
from tests.howto.elision import Elision
from tests.howto.page import File, Page, Step
from tests.patient import PATIENT
from tests.promises import world
from tests.promises.world import long_timeouts

ROOT = Path(__file__).parents[2]
READER = "/home/you"  # the home directory that the pages show
WAIT_S = 240.0  # a generous limit for a busy machine, reached only on failure
POLL_S = 0.05
# These commands change nothing until they succeed, so they can be retried.
LOOKING = re.compile(
    r"akshi-node (approvals list|task get|task watch|audit tail|journal read|peers|spend show"
    r"|mcp list|schedule list|schedule aside|status|models add llama|records get|records save"
    r"|journal list)"
)
_BEGIN = re.compile(r"mkdir (\w+) && cd \1")
# Transient messages that a reader rarely sees: an agent is starting, or a link is not up yet.
_WAITING = re.compile(
    r"akshi-node: note: task \w+ waits: .*\n(akshi-node: hint: .*\n)?"
    r"|akshi-node: note: compiling the Python runtime.*\n"
)
_SHELL = re.compile(r"[|<>$;&*`]")
_LOGGED = re.compile(r"akshi-node ([^|<>$;&*`]+) 2> (\S+)")


def ports_for(pages: Iterable[Page]) -> tuple[dict[str, str], list[socket.socket]]:
    """Return a free port for each port in the pages, and the sockets that reserve them."""
    ports, held = {}, []
    for port in sorted({port for page in pages for port in page.ports}):
        keeper = socket.socket()
        keeper.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        keeper.bind(("127.0.0.1", 0))
        ports[port] = str(keeper.getsockname()[1])
        held.append(keeper)
    return ports, held


def _exchange(text: str, ports: Mapping[str, str]) -> str:
    for port, other in ports.items():
        text = re.sub(rf"\b{port}\b", other, text)
    return text


def _typed(arguments: Sequence[str]) -> tuple[int, str]:
    printed = io.StringIO()
    with (
        long_timeouts(arguments),
        patch("sys.stdin", io.TextIOWrapper(io.BytesIO())),
        contextlib.redirect_stdout(printed),
        contextlib.redirect_stderr(printed),
    ):
        code = main(list(arguments))
    return code, printed.getvalue()


def wait_until(claim: Callable[[], bool], what: str, log: Path) -> None:
    end = time.monotonic() + WAIT_S
    while not claim():
        assert time.monotonic() < end, f"in vain: {what}\n{log.read_text()}"
        time.sleep(POLL_S)


def running_homes(directory: Path) -> list[Path]:
    """Return the homes under `directory` whose nodes are running."""
    homes = []
    for folder, _, files in os.walk(directory):
        if "lock" in files and Path(folder).name == "run":
            home = Path(folder).parent
            holder = Home(home).lock_holder()
            if holder is not None and holder.work == "node" and holder.is_running:
                homes.append(home)
    return homes


class Workbench:
    """Runs one page, replacing the ports and ids in its commands with real ones."""

    examples = ROOT / "examples"

    def __init__(self, page: Page, directory: Path, ports: Mapping[str, str]) -> None:
        self._page = page
        self._directory = directory
        self._here = directory
        self._ports = ports
        self._back = {other: port for port, other in ports.items()}
        self._elision = Elision()
        self._running: list[subprocess.Popen[bytes]] = []
        (directory / "examples").symlink_to(self.examples)

    def do(self, step: File | Step) -> None:
        if isinstance(step, File):
            path = self._here / step.name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self._real(step.text))
        elif step.stays:
            self._stay(step)
        else:
            self._type(step)

    def _type(self, step: Step) -> None:
        typed = self._real(self._elision.typed(step.typed))
        end = time.monotonic() + (WAIT_S if LOOKING.match(typed) else 0)
        while True:
            code, printed = self._ran(typed)
            printed = self._shown(printed)
            if self._fits(step, code, printed):
                return
            told = f"docs/howto/{self._page.name}.md: $ {step.typed}\n{printed}= {code}"
            assert time.monotonic() < end, told
            time.sleep(POLL_S)

    def _fits(self, step: Step, code: int, printed: str) -> bool:
        """Return whether a command ended as the page shows."""
        is_ours = step.typed.startswith("akshi-node ")
        has_right_code = not is_ours or (code != 0) == ("akshi-node: error: " in printed)
        return has_right_code and self._elision.fits(step.printed, printed)

    def _ran(self, typed: str) -> tuple[int, str]:
        if begun := _BEGIN.fullmatch(typed):
            self._here /= begun[1]
            self._here.mkdir(mode=0o755)
            os.chdir(self._here)
            (self._here / ".venv").symlink_to(ROOT / ".venv")  # instead of making one
            return 0, ""
        is_plain = typed.startswith("akshi-node ") and not _SHELL.search(typed)
        if " --detach" in typed:  # which forks, so it has a process of its own
            typed = typed.replace("akshi-node", shlex.join(PATIENT), 1)
            if is_plain:
                forked = forks.run(shlex.split(typed), stderr=subprocess.STDOUT, timeout=WAIT_S)
                return forked.returncode, forked.stdout
        # A second pytest in this process would remove the signal handlers of wasmtime's traps.
        elif is_plain and not typed.startswith("akshi-node agents test"):
            return _typed(shlex.split(typed)[1:])
        done = subprocess.run(
            ["bash", "-c", typed],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=WAIT_S,
            check=False,
        )
        return done.returncode, done.stdout.decode()

    def _stay(self, step: Step) -> None:
        typed = self._real(step.typed.removesuffix(" &"))
        output = self._directory / f"{len(self._running)}.out"
        with output.open("wb") as file:
            if logged := _LOGGED.fullmatch(typed):
                with Path(logged[2]).open("wb") as log:
                    command = [*COMMAND, *shlex.split(logged[1])]
                    process = forks.Fork(command, stdout=file.fileno(), stderr=log.fileno())
            else:
                process = subprocess.Popen(
                    ["bash", "-c", f"exec {typed}"],
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                )
        self._running.append(process)
        wait_until(
            lambda: self._elision.fits(step.printed, self._shown(output.read_text())),
            f"docs/howto/{self._page.name}.md: $ {step.typed}",
            output,
        )

    def _real(self, text: str) -> str:
        return _exchange(text, self._ports).replace(READER, str(self._directory))

    def _shown(self, printed: str) -> str:
        printed = _WAITING.sub("", printed).replace(str(ROOT / ".venv"), str(self._here / ".venv"))
        return _exchange(printed.replace(str(self._directory), READER), self._back)

    def close(self) -> None:
        """End every process that the page started, so that its directory can be removed."""
        for process in self._running:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        # Several commands start a node in the background, so look for locks instead of commands.
        for home in running_homes(self._directory):
            code, printed = _typed(["stop", "--home", str(home)])
            assert code == 0, printed


@contextlib.contextmanager
def workbench_for(
    page: Page, monkeypatch, kind: type[Workbench] = Workbench
) -> Iterator[tuple[Workbench, Path, dict[str, str]]]:
    """Yield a workbench in a new working directory, that directory, and the real ports."""
    monkeypatch.setenv("PATH", f"{ROOT / '.venv/bin'}{os.pathsep}{os.environ['PATH']}")
    ports, reserved = ports_for([page])
    with world.directory() as directory, contextlib.ExitStack() as stack:
        for port in reserved:
            stack.enter_context(port)
        monkeypatch.chdir(directory)
        bench = stack.enter_context(contextlib.closing(kind(page, directory, ports)))
        yield bench, directory, ports
