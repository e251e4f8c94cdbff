"""Run the command line in this process, with or without a running node."""

import contextlib
import io
import shlex
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import trio
from structlog.testing import capture_logs

from akshi_mesh.api.server import Api
from akshi_mesh.commands.node import commands as node_commands
from akshi_mesh.feature import each
from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.world import service_with_history as agents_history
from tests.akshi_mesh.features.approvals.linked_nodes import (
    service_with_history as approvals_history,
)
from tests.akshi_mesh.features.audit.history import service_with_history as audit_history
from tests.akshi_mesh.features.grant.world import FixedGrants
from tests.akshi_mesh.features.invite.fixed import FixedInvitations
from tests.akshi_mesh.features.journal.world import journal_service
from tests.akshi_mesh.features.mcp.world import world_with_history
from tests.akshi_mesh.features.node.world import FixedNode
from tests.akshi_mesh.features.schedule.world import schedule_history
from tests.akshi_mesh.features.secrets.world import service_with_history as secrets_history
from tests.akshi_mesh.features.spend.spend_node import service_with_history as spend_history
from tests.akshi_mesh.features.task.world import FixedTasks
from tests.akshi_mesh.features.trust.world import service_at
from tests.promises.world import STOP_LIMITS


@contextlib.contextmanager
def running_node(home: Home) -> Iterator[None]:
    """Run a node with canned responses in a thread, holding the home's lock."""
    ready = threading.Event()
    token: list[trio.lowlevel.TrioToken] = []
    scope = trio.CancelScope()

    async def serve() -> None:
        token.append(trio.lowlevel.current_trio_token())
        shown = home.api_token()
        services = {
            "node": FixedNode(),
            "trust": service_at(home.path),
            "journal": journal_service(),
            "grant": FixedGrants(),
            "invite": FixedInvitations(),
            "spend": spend_history(),
            "agents": agents_history(),
            "mcp": world_with_history().servers,
            "secrets": secrets_history(home),
            "schedule": schedule_history(),
            "approvals": approvals_history(),
            "audit": audit_history(),
            "task": FixedTasks(),
        }
        bound = [
            (operation, services.get(operation.feature))  # no transcript uses the others
            for module in each("operations")
            for operation in module.operations
        ]
        api = Api(
            bound,
            token=shown,
            version="0.1.0",
            ended=scope.cancel,
            damaged=lambda _: None,
        )
        with scope, home.lock("node"), capture_logs():
            async with trio.open_nursery() as nursery:
                await nursery.start(api.run, home.socket_path)
                ready.set()

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    assert ready.wait(120)
    try:
        yield
    finally:
        with contextlib.suppress(trio.RunFinishedError):
            trio.from_thread.run_sync(scope.cancel, trio_token=token[0])
        thread.join(120)


def run(typed: str) -> tuple[int, str, str]:
    typed, _, file = typed.partition(" < ")
    program, *arguments = shlex.split(typed)
    assert program in ("akshi-node", "akshi")
    out, err = io.StringIO(), io.StringIO()
    with contextlib.ExitStack() as stack:
        stack.enter_context(patch.multiple(node_commands, **STOP_LIMITS))
        if file:
            stack.enter_context(patch.object(sys, "stdin", io.StringIO(Path(file).read_text())))
        stack.enter_context(contextlib.redirect_stdout(out))
        stack.enter_context(contextlib.redirect_stderr(err))
        code = main(arguments)
    return code, out.getvalue(), err.getvalue()
