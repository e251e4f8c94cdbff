"""Start or stop the node in the background, for a command that goes on afterwards."""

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
    """Run `run --detach`, saving `listen` if given. Return whether the node is ready.

    The child process prints its own errors. `is_quiet` discards its standard output.
    """
    import subprocess

    argv = ["run", "--detach", "--home", str(session.home.path)]
    if session.config_path is not None:
        argv += ["--config", str(session.config_path)]
    argv += ["--listen", listen, "--keep"] if listen else []
    # -P keeps the current directory out of `sys.path`. -I would also hide `pip install --user`.
    command = [sys.executable, "-P", "-m", "akshi_mesh", *argv]
    printed = subprocess.DEVNULL if is_quiet else None
    if sys.stderr.isatty():  # not a temporary line, because the child may ask for a passphrase
        output.note("starting the node …")
    return subprocess.run(command, stdout=printed, check=False).returncode == 0


def stop_node(session: Session) -> None:
    """Shut the node down in order, so that its tasks resume at the next start. Raises HomeBusy."""
    holder = session.home.lock_holder()
    if holder is None or not holder.send_signal(signal.SIGTERM):
        return
    end_s = time.monotonic() + STOP_S
    while session.home.is_held():
        if time.monotonic() > end_s:
            raise HomeBusy(session.home.path, holder)
        time.sleep(POLL_S)
