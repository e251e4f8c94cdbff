"""The `run` command, which starts a node."""

import gc
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Annotated

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.keep import StartOptions, note_other_config
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.ready import print_ready
from akshi_mesh.cli.session import LOCK_TIMEOUT_S, START_S, Session, command
from akshi_mesh.errors import OperatorError, Refused, UsageError
from akshi_mesh.process.background import fork_until_ready, logging_to
from akshi_mesh.process.home import HomeBusy
from akshi_mesh.process.late_address import MAY_COME_LATE, is_missing
from akshi_mesh.process.restart import Restart, wait_after_crash, was_restarted

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import NodeStatus, PeerAdded
    from akshi_mesh.config.model import Config

PeerOption = Annotated[
    list[str] | None,
    Option("--peer", metavar="DID[@HOST:PORT]", help="Connect to this peer; repeatable."),
]
ListenOption = Annotated[
    str | None,
    Option("--listen", metavar="HOST:PORT", help="Accept connections at this address, or `off`."),
]


@contextmanager
def lean_imports(*unused: str) -> Iterator[None]:
    """Speed up the block's imports by pausing garbage collection and hiding `unused` packages.

    Collecting during imports wastes a fifth of their time. `unused` lists optional dependencies
    that libraries would load for features that the node never uses. They are importable again after
    the block.
    """
    hidden = [name for name in unused if name not in sys.modules]
    sys.modules.update(dict.fromkeys(hidden))  # type: ignore[arg-type]  # None: not installed
    collects = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if collects:
            gc.enable()
        for name in hidden:
            del sys.modules[name]


def register(app: click.Group) -> None:
    command(app, "run")(run)


def run(
    session: Session,
    *,
    peer: PeerOption = None,
    listen: ListenOption = None,
    hold: Annotated[
        bool, Option("--hold", help="Keep agents stopped until `agents start NAME`.")
    ] = False,
    detach: Annotated[
        bool,
        Option(
            "--detach",
            "-d",
            help="Run in the background, log to node.log in the home, and restart after a crash.",
        ),
    ] = False,
    init: Annotated[
        bool,
        Option("--init", help="Create the node if it does not exist, and save the first --listen."),
    ] = False,
    keep: Annotated[
        bool, Option("--keep", help="Save --listen and --peer in runtime.toml for future starts.")
    ] = False,
    await_address: Annotated[
        bool, Option("--await-address", help="Start even if a listen address is not assigned yet.")
    ] = False,
) -> None:
    """Start the node, and run it until it is stopped.

    Example: akshi-node run --detach
    """
    if keep and listen is None and not peer:
        raise UsageError("--keep needs --listen or --peer")
    if init:
        from akshi_mesh.cli import init as creation

        if not creation.has_node(session.home):
            creation.init(session)
    MAY_COME_LATE.set(await_address or "NOTIFY_SOCKET" in os.environ)
    options = StartOptions.of(session, listen=listen, peers=tuple(peer or ()), keep=keep, init=init)
    _run_or_link(session, options, hold=hold, detach=detach)


def _run_or_link(session: Session, options: StartOptions, *, hold: bool, detach: bool) -> None:
    """Run the session's node. If it is already running, ask it to connect to the given peers."""
    config = options.config()
    peers = options.peers
    for known in config.notes:
        output.note(str(known))
    session.require_home()
    session.require_in_service(Refused)
    leave = None
    is_restart = was_restarted()
    if detach and not is_restart:
        leave = fork_until_ready(session.home.log_path, partial(_try_to_link, session, peers))
    try:
        with session.home.lock("node", timeout_s=START_S if is_restart else LOCK_TIMEOUT_S):
            _run_locked(session, config, options, hold=hold, detach=detach, leave=leave)
            session.require_in_service(Refused)  # it may have just stood down
    except HomeBusy:
        if not peers or options.listen is not None or options.keeps_peers or hold:
            raise
        _try_to_link(session, peers[:-1])
        _link(session, peers[-1])


def _run_locked(
    session: Session,
    config: Config,
    options: StartOptions,
    *,
    hold: bool,
    detach: bool,
    leave: Callable[[], None] | None,
) -> None:
    """Run the node, and call `leave` to detach from the terminal once it is ready."""
    from akshi_mesh.process.passphrase import ask, has_prompted

    # structlog would load rich for coloured tracebacks, and httpcore h2 for HTTP/2.
    with lean_imports("rich", "h2"):
        from akshi_mesh.node import Start, run_node
        from akshi_mesh.process.logs import configure_logs
        from akshi_mesh.process.service_manager import notify_ready

        # Imports leave almost no garbage, and scanning their objects takes a tenth of the startup.
        gc.freeze()

    def ready(status: NodeStatus) -> None:
        options.keep(is_watched=detach or sys.stderr.isatty())
        print_ready(session, status)
        _print_missing_setup(config, status)
        _print_missing_addresses(config)
        if leave is not None:
            leave()
        if log is not None and not crashes:
            log.take_over()
        notify_ready()

    def refusal() -> str | None:
        is_stuck = has_prompted() and not sys.stdin.isatty()
        return "it has no terminal to ask for its passphrase" if is_stuck else None

    crashes = wait_after_crash()
    if crashes:
        config = options.config()  # the file may have changed during the delay
    note_other_config(session)
    # A user who starts an empty node at a terminal is about to add an agent. Scripts and services
    # often start nodes that never run Python.
    precompile = sys.stderr.isatty() and not config.agents and not hold
    output.detach()
    last_file = session.home.last_config()
    session.home.remember_config(config.source)
    with logging_to(session.home.log_path) if detach else nullcontext() as log:
        configure_logs(config.telemetry, log.stream if log else None)
        if log is not None and crashes:
            log.take_over()  # there is no terminal, and a restart only flushes the standard streams
        start = Start(
            hooks=session.home_hooks,
            config=config,
            home=session.home,
            read_config=options.config,
            token=session.home.api_token(),
            passphrase=ask,
            ready=ready,
            restart=Restart(refusal, after_crash=detach, crashes=crashes),
            last_file=last_file,
            hold=hold,
            precompile=precompile,
        )
        run_node(start)


def _print_missing_setup(config: Config, status: NodeStatus) -> None:
    """Print hints for agents that cannot run yet and for peers without a known address."""
    from akshi_mesh.transport.errors import ELSEWHERE

    for hint in dict.fromkeys(agent["hint"] for agent in status["agents"] if agent["hint"]):
        output.hint(hint)
    peers = {peer["did"]: peer for peer in status["peers"]}
    for wanted in map(str, (entry.peer for entry in config.mesh.peers)):
        peer = peers.get(wanted)
        if peer is not None and peer["state"] != "linked" and not peer["address"]:
            if any(url.is_iroh for url in config.mesh.brokers):
                continue  # the relay finds it by its key
            output.note(f"no known address for {peer['name'] or wanted} yet")
            output.hint(f"akshi-node trust add {wanted} --address HOST:PORT")
            output.hint(ELSEWHERE)


def _print_missing_addresses(config: Config) -> None:
    """Warn about each `bind` address that is not assigned to this machine."""
    from akshi_mesh.config.listener import ListenerConfig

    if MAY_COME_LATE.get():
        return
    sections = config.sections.values()
    hosts = {
        section.bind
        for section in sections
        if isinstance(section, ListenerConfig) and section.enabled
    }
    for host in filter(is_missing, sorted(hosts)):
        output.note(f"this machine has no address {host}, so the node is not listening there")
        output.hint("change `bind` in runtime.toml, or start the node with --await-address")


def _try_to_link(session: Session, peers: tuple[str, ...]) -> None:
    """Connect to each peer, printing failures instead of raising them."""
    for peer in peers:
        try:
            _link(session, peer)
        except OperatorError as failure:
            output.note(str(failure))
            output.hint(failure.hint)


def _link(session: Session, peer: str) -> None:
    """Ask the running node to connect to `peer`, and print the result."""
    from akshi_mesh.features.node import operations as node_operations

    added: PeerAdded = session.call(node_operations.add_peer, peer)
    at = f", {added['address']}" if added["address"] else ""
    session.answer(added, text=f"linked: {added['name'] or added['did']}{at}")
