"""`agents deploy` and remote `rollback` and `remove`, which delegate to the `deploy` feature."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.packages import uploaded
from akshi_mesh.commands.agents.remove import confirm_removal
from akshi_mesh.commands.deploy.commands import follow as follow_deployment
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.deploy import operations
from akshi_mesh.presentation import human


def deploy(session: Session, file: str, to: Sequence[str], *, wait_s: float) -> None:
    with uploaded(session, file) as upload:
        agent = session.call(operations.start, upload, to=to).agent
    follow_deployment(session, agent, wait_s)


def rollback(session: Session, agent: str, to: Sequence[str], *, wait_s: float) -> None:
    session.call(operations.rollback, agent, to=to)
    follow_deployment(session, agent, wait_s)


def remove(
    session: Session, agent: str, to: Sequence[str], *, purges: bool, is_asked: bool, wait_s: float
) -> None:
    if purges:
        raise UsageError("only a node's owner can delete data on it; omit --purge")
    if is_asked:
        confirm_removal(f"{agent} from {', '.join(to) or 'all nodes that it was deployed to'}")
    session.call(operations.remove, agent, to=to)
    follow_deployment(session, agent, wait_s)


def print_errors(session: Session, address: str, *, follow: bool, task: str) -> None:
    """Print the errors of NODE/AGENT, a remote agent that this node deployed."""
    if follow:
        raise UsageError("an agent's errors on another node cannot be followed live; omit --follow")
    node, _, agent = address.partition("/")
    lines = [
        line for line in session.call(operations.errors, node, agent) if line.task.startswith(task)
    ]
    if session.as_json:
        output.print_json_lines(lines)
        return
    for line in lines:
        output.print_lines(f"{human.when(line.at_ms)} {line.task[:8] or '-'} {line.kind}")
        output.print_quoted(line.text)
    if not lines:
        output.note(f"{address} has no errors")


@contextmanager
def hint_if_deployed(session: Session, agent: str, hint: str) -> Iterator[None]:
    """If the block raises UsageError and the agent is deployed elsewhere, attach `hint`."""
    try:
        yield
    except UsageError as failure:
        if session.home.is_held():
            with suppress(OperatorError):
                session.call(operations.status, agent)
                failure.hint = f"for other nodes: {hint}"
        raise
