"""``akshi-node testnet``: run and control a mesh of nodes on one machine."""

import contextlib
import os
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.output import progress
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command, group
from akshi_mesh.errors import CommandFailed, Unreachable, UsageError
from akshi_mesh.presentation import diagnostics, human
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.background import fork_until_ready
from akshi_mesh.process.home import Home
from testnet import control
from testnet.broker import running_broker
from testnet.demo import DemoReport, run_demo
from testnet.mesh import NODES_MAX, LocalMesh, NodeSummary, running_mesh
from testnet.processes import agent, ended_by_signals

ECHO = "echo"
FOLLOW_S = 0.2  # How often `logs --follow` polls for new lines.
DEFAULT_CORPUS = Path(__file__).parent.parent / "docs"
DEFAULT_QUESTION = "What happens when an agent calls a capability it does not have?"

app = group("Run a mesh of several nodes on this machine.")

NodesOption = Annotated[int, Option("--nodes", min=1, max=NODES_MAX, help="Number of nodes.")]
NodeArgument = Annotated[str, Argument(metavar="NODE")]
OptionalNode = Annotated[str | None, Argument(metavar="NODE")]
OptionalPeer = Annotated[str | None, Argument(metavar="PEER")]


@command(app, "tour")
def tour(session: Session) -> None:
    """Show trust, sandboxing, approvals, crash recovery and records.

    The tour needs no model, network or input, and fails if a step has an unexpected result.

    Example: akshi-node testnet tour
    """
    from testnet.tour.narrator import Narrator
    from testnet.tour.steps import run_tour

    if session.config_path is not None or _named_directory(session) is not None:
        raise UsageError("the tour uses its own temporary nodes", hint="omit -c and --home")
    narrator = Narrator(as_json=session.as_json)
    started_s = time.monotonic()
    with ended_by_signals(), _directory(session) as directory:
        run_tour(directory, narrator.say)
    elapsed_s = time.monotonic() - started_s
    narrator.say("summary", f"All checks passed in {elapsed_s:.0f} s. Next, in the repository:")
    narrator.say("event", "docs/tutorial/first-app.md  Build an application on two nodes.")
    narrator.say("event", "docs/howto/libraries.md     Use NumPy or pandas in an agent (--tier 2).")
    narrator.say("event", "Or start a mesh of your own:")
    narrator.say("event", f"{_program()} testnet up --detach")


@command(app, "demo")
def demo(
    session: Session,
    *,
    nodes: NodesOption = 3,
    corpus: Annotated[
        Path, Option("--corpus", metavar="DIR", help="Directory of text files to search.")
    ] = DEFAULT_CORPUS,
    question: Annotated[str, Option("--question", metavar="TEXT")] = DEFAULT_QUESTION,
) -> None:
    """Search documents on several nodes, without moving the files.

    Example: akshi-node testnet demo --question "how is a key stored"
    """
    if session.config_path is not None:
        raise UsageError("the demo uses its own configuration and cannot be combined with -c")
    if not question.strip():
        raise UsageError("the question is empty", hint="akshi-node testnet demo --question TEXT")
    if corpus == DEFAULT_CORPUS and not corpus.is_dir():
        raise UsageError(
            "this installation has no manual for the demo to search",
            hint="akshi-node testnet demo --corpus DIR",
        )
    # Steps: one for the files, one for each node, one for the links, one for the answer.
    with (
        ended_by_signals(),
        _directory(session) as directory,
        progress("distributing files", steps=nodes + 3) as on_step,
    ):
        report = run_demo(directory, nodes=nodes, corpus=corpus, question=question, on_step=on_step)
    if not session.as_json:
        _print_answers(report, question)
    session.answer(report.as_json(), text="")
    if not report.is_good:
        raise CommandFailed(
            "the demo failed: task counts do not add up, or the nodes' journals differ"
        )


@command(app, "up")
def up(
    session: Session,
    *,
    nodes: Annotated[int, Argument(min=1, max=NODES_MAX, metavar="N")] = 3,
    broker: Annotated[
        bool, Option("--broker", help="Start nats-server, and link the nodes only through it.")
    ] = False,
    fleet: Annotated[
        bool, Option("--fleet", help="Form a fleet, with node-1 as its registrar.")
    ] = False,
    detach: Annotated[
        bool, Option("--detach", "-d", help="Run in the background. Implies --keep-going.")
    ] = False,
    keep_going: Annotated[
        bool, Option("--keep-going", help="Keep the other nodes running if one crashes.")
    ] = False,
) -> None:
    """Run N nodes that trust each other, until Ctrl-C or `testnet down`.

    Every node runs the agents in the file given with -c, or the example agents.

    Example: akshi-node testnet up 3
    """
    first_agent: str | None = ECHO
    if session.config_path is not None:
        if broker or fleet:
            option = "--broker" if broker else "--fleet"
            raise UsageError(f"{option} uses its own configuration and cannot be combined with -c")
        config = session.config()
        for note in config.notes:
            output.note(str(note))
        first_agent = next((spec.name for spec in config.agents), None)
    stack = contextlib.ExitStack()
    directory = stack.enter_context(_directory(session))
    leave_terminal = None
    if detach:
        # The parent must skip Python's exit handlers, which would delete a temporary directory.
        leave_terminal = fork_until_ready(directory / "testnet.log", lambda: os._exit(0))
        output.detach()
    with ended_by_signals(), stack:
        if fleet:
            mesh = _start_fleet(session, stack, directory, nodes, with_broker=broker)
        else:
            mesh = _start_mesh(session, stack, directory, nodes, with_broker=broker)
        listener = stack.enter_context(control.listening(directory))
        # From here on, a signal is the normal way to stop.
        with contextlib.suppress(KeyboardInterrupt):
            _print_nodes(session, mesh)
            if not session.as_json:
                _say_what_to_try(mesh, first_agent, fleet)
            if leave_terminal is None:
                output.note("stop with Ctrl-C")
            else:
                output.note("running in the background; to stop: akshi-node testnet down")
                leave_terminal()
            control.supervise(mesh, listener, keep_going=keep_going or detach, report=output.note)
    output.note("all nodes have stopped")


@command(app, "list")
def list_(session: Session) -> None:
    """List the testnet's nodes, with their state, links and home.

    Example: akshi-node testnet list
    """
    nodes = control.request(_running_directory(session), "list")
    session.rows(nodes, _node_row, empty="the testnet has no nodes")


@command(app, "logs")
def logs(
    session: Session,
    *,
    node: OptionalNode = None,
    follow: Annotated[bool, Option("--follow", "-f", help="Keep printing new lines.")] = False,
) -> None:
    """Print one node's log, or the interleaved logs of all nodes.

    Example: akshi-node testnet logs node-2 --follow
    """
    directory = _running_directory(session)
    after = 0
    lines = control.request(directory, "logs", node, after)
    while True:
        for number, name, text in lines:
            session.answer({"node": name, "line": text}, text=f"{name}  {text}")
            after = number
        if not follow:
            return
        time.sleep(FOLLOW_S)
        try:
            lines = control.request(directory, "logs", node, after)
        except Unreachable:
            output.note("the testnet has stopped")
            return


@command(app, "kill")
def kill(session: Session, *, node: NodeArgument) -> None:
    """Kill a testnet node with SIGKILL. The other nodes keep running.

    Example: akshi-node testnet kill node-2
    """
    _change(session, "kill", node, done=f"killed {node}")


@command(app, "restart")
def restart(session: Session, *, node: NodeArgument) -> None:
    """Restart a running or killed node, with the same key and data.

    Example: akshi-node testnet restart node-2
    """
    _change(session, "restart", node, done=f"restarted {node}")


@command(app, "cut")
def cut(session: Session, *, node: NodeArgument, peer: OptionalPeer = None) -> None:
    """Disconnect a node from all others, or cut its direct link to PEER.

    Two nodes that still have a common peer reconnect through that peer.

    Example: akshi-node testnet cut node-2
    """
    _change(session, "cut", node, peer, done=f"cut {_describe_links(node, peer)}")


@command(app, "heal")
def heal(session: Session, *, node: OptionalNode = None, peer: OptionalPeer = None) -> None:
    """Restore all cut links, NODE's links, or its link to PEER.

    Example: akshi-node testnet heal
    """
    _change(session, "heal", node, peer, done=f"healed {_describe_links(node, peer)}")


@command(app, "down")
def down(session: Session) -> None:
    """Stop the testnet. Its keys and data are deleted unless it was started with --home.

    Example: akshi-node testnet down
    """
    _change(session, "down", done="stopped the testnet")


def _change(session: Session, action: str, *names: str | None, done: str) -> None:
    control.request(_running_directory(session), action, *names)
    session.answer({"note": done}, text=done)


def _describe_links(node: str | None, peer: str | None) -> str:
    if peer is not None:
        return f"the direct link between {node} and {peer}"
    return "all links" if node is None else f"all links of {node}"


def _start_mesh(
    session: Session, stack: contextlib.ExitStack, directory: Path, nodes: int, *, with_broker: bool
) -> LocalMesh:
    url = None
    if with_broker:
        url = stack.enter_context(running_broker(directory / "broker")).url
        session.answer({"broker": url}, text=f"broker  {url}")
    config = session.config_path
    with progress("starting nodes", steps=nodes + 1) as on_step:
        return stack.enter_context(
            running_mesh(directory, nodes, config=config, broker_url=url, on_step=on_step)
        )


def _start_fleet(
    session: Session, stack: contextlib.ExitStack, directory: Path, nodes: int, *, with_broker: bool
) -> LocalMesh:
    """Start a fleet in which every node except the registrar has the tag `worker`."""
    from testnet.fleet import running_fleet

    workers = {f"node-{number + 1}": ["worker"] for number in range(1, nodes)}
    with progress("starting nodes"):
        fleet = stack.enter_context(
            running_fleet(
                directory,
                workers,
                config=agent(ECHO),
                broker="accounts" if with_broker else "none",
                registrar="node-1",
            )
        )
        fleet.allow("a2a:echo")
    session.answer({"fleet": fleet.did}, text=f"fleet  {fleet.did}")
    for url in fleet.urls:
        session.answer({"broker": url}, text=f"broker  {url}")
    return LocalMesh([fleet.registrar, *fleet.nodes.values()])


def _print_nodes(session: Session, mesh: LocalMesh) -> None:
    for node in mesh.status():
        text = f"{node['name']}  {node['did']}  {node['address'] or '-'}  --home {node['home']}"
        session.answer(node, text=text)


def _node_row(node: NodeSummary) -> tuple[str, ...]:
    direct = [peer for peer in node["linked"] if peer not in node["relayed"]]
    groups = {"linked": direct, "relayed": node["relayed"], "cut": node["cut"]}
    links = "; ".join(f"{kind}: {', '.join(peers)}" for kind, peers in groups.items() if peers)
    return (node["name"], node["state"], links or "no links", f"--home {shlex.quote(node['home'])}")


def _say_what_to_try(mesh: LocalMesh, agent: str | None, is_fleet: bool) -> None:
    home = shlex.quote(str(mesh.nodes[0].home.path))
    targets = [mesh.nodes[-1].name]
    if is_fleet:
        _suggest(f"akshi-node fleet members --home {home}")
        if len(mesh.nodes) > 1:
            targets.append("@worker")
    if agent is not None:
        for target in targets:
            _suggest(f"akshi-node task send {target}/{agent} hello --home {home}")
    if not is_fleet:
        _suggest(f"akshi-node journal append notes hello --home {home}")


def _suggest(command_line: str) -> None:
    # Never wrap the line, because users copy it.
    print(f"try: {escape_text(command_line)}", flush=True)


def _program() -> str:
    """Return what to type to run this program, activating its virtual environment if needed."""
    activate = Path(sys.prefix, "bin", "activate")
    if shutil.which(diagnostics.PROGRAM) or not activate.exists():
        return diagnostics.PROGRAM
    return f". {shlex.quote(os.path.relpath(activate))} && {diagnostics.PROGRAM}"


def _named_directory(session: Session) -> Path | None:
    """Return the testnet directory that the user chose with --home, or None.

    If --home is absent or names the default node home, return None, so that the testnet never uses
    the real node's directory.
    """
    path = session.home.path
    return None if path == Home.find(None, os.environ).path else path


def _running_directory(session: Session) -> Path:
    return _named_directory(session) or control.find_running()


@contextlib.contextmanager
def _directory(session: Session) -> Iterator[Path]:
    """Yield the directory for the nodes' homes: --home, which is kept, or a temporary one."""
    directory = _named_directory(session)
    if directory is None:
        with tempfile.TemporaryDirectory(prefix=control.DIRECTORY_PREFIX) as temporary:
            yield Path(temporary)
        return
    if control.is_running(directory):
        raise CommandFailed(
            f"a testnet is already running in {directory}",
            hint="to stop it: akshi-node testnet down",
        )
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    yield directory


def _print_answers(report: DemoReport, question: str) -> None:
    if report.answers:
        output.print_lines(question, "")
    else:
        output.print_lines("no results: no file contains any word of the question")
    for answer in report.answers:
        output.print_wrapped(f"{answer['score']:.2f}  {answer['file']}:{answer['line']}")
        output.print_quoted(answer["text"].strip())
    tasks = report.tasks
    output.note(
        f"{human.plural(len(report.corpus.files), 'file')} on"
        f" {human.plural(report.nodes, 'node')}, {human.plural(tasks['sent'], 'task')} sent and"
        f" {tasks['acknowledged']} acknowledged, journals"
        f" {'agree' if report.converged else 'differ'}, {report.seconds:.2f} s"
    )
