"""Start or stop the background node from a command that has more work to do afterward."""

import signal
import sys
import time
from dataclasses import replace
from typing import Final

from akshi_mesh.cli import output
from akshi_mesh.cli.keep import written_listen
from akshi_mesh.cli.session import Session
from akshi_mesh.process.home import HomeBusy

STOP_S: Final = 45.0  # in-flight prompts and requests get 30 s to finish
POLL_S: Final = 0.05


def has_chosen_address(session: Session) -> bool:
    """Return True if the node has run before, or its configuration says where it listens."""
    has_run = session.home.last_config_path.exists()
    return has_run or session.config_path is not None or written_listen(session) is not None


def with_last_config(session: Session) -> Session:
    """Return `session` with the `-c` option of the node's last start, unless it has its own."""
    last_config = session.home.last_config()
    if session.config_path is None and last_config != session.home.config_path.resolve():
        return replace(session, config_path=last_config)
    return session


def start_node(session: Session, *, listen: str | None, is_quiet: bool) -> bool:
    """Start the node with `run --detach`, and return whether it is ready.

    A `listen` address is also saved for later starts. The child process prints its own errors.
    `is_quiet` discards its standard output.
    """
    import subprocess  # imported lazily, because most commands start no process

    argv = ["run", "--detach", "--home", str(session.home.path)]
    if session.config_path is not None:
        argv += ["--config", str(session.config_path)]
    if listen:
        argv += ["--listen", listen, "--keep"]
    # -P keeps the current directory out of `sys.path`. -I would also hide `pip install --user`.
    command = [sys.executable, "-P", "-m", "akshi_mesh", *argv]
    stdout = subprocess.DEVNULL if is_quiet else None
    if sys.stderr.isatty():
        # `output.progress` would redraw its line over a passphrase prompt from the child.
        output.note("starting the node …")
    return subprocess.run(command, stdout=stdout, check=False).returncode == 0


def stop_node(session: Session) -> None:
    """Shut the node down gracefully, so that its tasks resume at the next start.

    Raises HomeBusy if it is still running after STOP_S.
    """
    holder = session.home.lock_holder()
    if holder is None or not holder.send_signal(signal.SIGTERM):
        return
    deadline_s = time.monotonic() + STOP_S
    while session.home.is_held():
        if time.monotonic() > deadline_s:
            raise HomeBusy(session.home.path, holder)
        time.sleep(POLL_S)
