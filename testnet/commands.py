"""``akshi-node testnet``: a mesh on one machine, to try things or to watch a real job."""

import contextlib
import os
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.output import progress
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command, group
from akshi_mesh.config.model import Config
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.process.home import Home
from testnet.broker import mesh_broker, running_broker
from testnet.demo import DemoReport, run_demo
from testnet.processes import NodeProcess, Testnet, agent, ended_by_signals, mesh_journal

ECHO = "echo"
NODES_MAX = 32  # each node is two processes and some 60 MB
DEFAULT_CORPUS = Path(__file__).parent.parent / "docs"
DEFAULT_QUESTION = "What happens when an agent calls a capability it does not have?"

app = group("Run a mesh of several nodes on this machine.")

NodesOption = Annotated[int, Option("--nodes", min=1, max=NODES_MAX, help="How many nodes.")]


@command(app, "demo")
def demo(
    session: Session,
    *,
    nodes: NodesOption = 3,
    corpus: Annotated[
        Path, Option("--corpus", metavar="DIR", help="Text files to ask about.")
    ] = DEFAULT_CORPUS,
    question: Annotated[str, Option("--question", metavar="TEXT")] = DEFAULT_QUESTION,
) -> None:
    """Ask several machines a question without moving their files.

    Example: akshi-node testnet demo --question "how is a key stored"
    """
    if session.config_path is not None:
        raise UsageError("the demo brings its own configuration: leave -c out")
    if not question.strip():
        raise UsageError("the question is empty", hint="akshi-node testnet demo --question TEXT")
    if corpus == DEFAULT_CORPUS and not corpus.is_dir():
        raise UsageError(
            "this install has no docs to ask about", hint="akshi-node testnet demo --corpus DIR"
        )
    # Steps: one for the files, one for each node, one for the links, one for the answer.
    with (
        ended_by_signals(),
        _directory(session) as directory,
        progress("dealing files", steps=nodes + 3) as on_step,
    ):
        report = run_demo(directory, nodes=nodes, corpus=corpus, question=question, on_step=on_step)
    if not session.as_json:
        _print_answers(report, question)
    session.answer(report.as_json(), text="")
    if not report.is_good:
        raise CommandFailed("the nodes do not agree on tasks or journals")


@command(app, "up")
def up(
    session: Session,
    *,
    nodes: Annotated[int, Argument(min=1, max=NODES_MAX, metavar="N")] = 3,
    broker: Annotated[
        bool, Option("--broker", help="Start nats-server, and link the nodes only through it.")
    ] = False,
    fleet: Annotated[
        bool, Option("--fleet", help="Make them a fleet: node-1 is its registrar, the others join.")
    ] = False,
) -> None:
    """Run N nodes that trust each other, until Ctrl-C.

    They have example agents, or those of -c.

    Example: akshi-node testnet up 3
    """
    if (broker or fleet) and session.config_path is not None:
        option = "--broker" if broker else "--fleet"
        raise UsageError(f"{option} brings its own configuration: leave -c out")
    if fleet:
        _run_fleet(session, nodes, with_broker=broker)
        return
    config = None if session.config_path is None else session.config()
    for known in () if config is None else config.notes:
        output.note(str(known))
    with ended_by_signals(), _directory(session) as directory, contextlib.ExitStack() as outer:
        mesh = ""
        if broker:
            url = outer.enter_context(running_broker(directory / "broker")).url
            output.print_lines(f"broker  {url}")
            mesh = mesh_broker(url)
        members = [
            NodeProcess.create(
                f"node-{number + 1}", directory / f"node-{number + 1}", mesh + _config(nodes)
            )
            for number in range(nodes)
        ]
        for member in members:
            member.config = session.config_path or member.config
        with contextlib.ExitStack() as stack:
            with progress("starting nodes", steps=nodes + 1) as on_step:
                testnet = Testnet(members, listen="off") if broker else Testnet(members)
                stack.enter_context(testnet.running(on_step))
            with _until_stopped(testnet):
                _print_nodes(testnet)
                _say_what_to_try(testnet, "echo" if config is None else _first_agent(config))
        output.note("all nodes have stopped")


def _run_fleet(session: Session, nodes: int, *, with_broker: bool) -> None:
    """Run a fleet in which all but the registrar have the tag `worker`."""
    from testnet.fleet import running_fleet

    workers = {f"node-{number + 1}": ["worker"] for number in range(1, nodes)}
    with ended_by_signals(), _directory(session) as directory, contextlib.ExitStack() as stack:
        with progress("starting nodes"):
            fleet = stack.enter_context(
                running_fleet(
                    directory,
                    workers,
                    config=agent("echo"),
                    broker="accounts" if with_broker else "none",
                    registrar="node-1",
                )
            )
            fleet.allow("a2a:echo")
        testnet = Testnet([fleet.registrar, *fleet.nodes.values()])
        home = shlex.quote(str(fleet.registrar.home.path))
        with _until_stopped(testnet):
            output.print_lines(f"fleet  {fleet.did}", *(f"broker  {url}" for url in fleet.urls))
            _print_nodes(testnet)
            output.print_lines(f"try: akshi-node fleet members --home {home}")
            for node in (testnet.nodes[-1].name, *(["@worker"] if workers else [])):
                output.print_lines(f"try: akshi-node task send {node}/{ECHO} hello --home {home}")
    output.note("all nodes have stopped")


def _print_nodes(testnet: Testnet) -> None:
    for node in testnet.nodes:
        output.print_lines(
            f"{node.name}  {node.did}  {node.address or '-'}  --home {node.home.path}"
        )


@contextlib.contextmanager
def _until_stopped(testnet: Testnet) -> Iterator[None]:
    """Wait after the block for the end of the nodes. A signal is no error, in the block either."""
    with contextlib.suppress(KeyboardInterrupt):
        yield
        output.note("stop with Ctrl-C")
        testnet.wait_ended(output.note)


def _say_what_to_try(testnet: Testnet, agent: str | None) -> None:
    other = testnet.nodes[-1].name
    home = shlex.quote(str(testnet.nodes[0].home.path))
    if agent is not None:
        output.print_lines(f"try: akshi-node task send {other}/{agent} hello --home {home}")
    output.print_lines(f"try: akshi-node journal append notes hello --home {home}")


def _first_agent(config: Config) -> str | None:
    return next((agent.name for agent in config.agents), None)


def _config(nodes: int) -> str:
    others = [f"node-{number + 1}/*" for number in range(nodes)]
    return (
        mesh_journal("notes")
        + mesh_journal("scribe")
        + agent("echo")
        + agent("scribe", capabilities=["journal"])
        + agent("relay", capabilities=["a2a"], peers=["self/*", *others])
    )


@contextlib.contextmanager
def _directory(session: Session) -> Iterator[Path]:
    """Yield the directory for the homes: below --home, which is kept, or a temporary one."""
    if session.home.path != Home.find(None, os.environ).path:
        session.home.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        yield session.home.path
        return
    with tempfile.TemporaryDirectory(prefix="akshi-") as fresh:
        yield Path(fresh)


def _print_answers(report: DemoReport, question: str) -> None:
    if report.answers:
        output.print_lines(f"{question}\n")
    else:
        output.print_lines("nothing was found: no file holds these words")
    for answer in report.answers:
        output.print_wrapped(f"{answer['score']:.2f}  {answer['file']}:{answer['line']}")
        output.print_quoted(answer["text"].strip())
    tasks = report.tasks
    output.note(
        f"{output.plural(len(report.corpus.files), 'file')} on"
        f" {output.plural(report.nodes, 'node')}, {output.plural(tasks['sent'], 'task')} sent and"
        f" {tasks['acknowledged']} acknowledged, journals"
        f" {'agree' if report.converged else 'differ'}, {report.seconds:.2f} s"
    )
