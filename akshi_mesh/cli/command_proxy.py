"""Route a command's HTTP requests through the node's configured proxy."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from typing import Any, cast

import structlog

from akshi_mesh.cli.session import Session
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.errors import Refused
from akshi_mesh.process.home import HomeBusy
from sandbox.ports import SecretsPort
from sync.storage.database import Database


class _LazySecrets:
    """Opens the secret store on first use, because that may prompt for a passphrase."""

    def __init__(self, open_secrets: Callable[[], SecretsPort]) -> None:
        self._open = cache(open_secrets)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._open(), name)


@contextmanager
def proxy_of_node(session: Session, *, without: str) -> Iterator[None]:
    """Make this CLI command connect through the HTTP proxy in the node's configuration.

    The proxy's password, if any, can only be read while the node is stopped. If the node is
    running, Refused is raised. `without` describes how to do without the proxy, and completes that
    error's hint: "stop the node, or ...".
    """
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # a command has no log
    config = session.last_config()
    with ExitStack() as stack:

        def open_secrets() -> SecretsPort:
            # Using a secret writes an audit record, which requires the home's lock.
            session.require_home()
            try:
                stack.enter_context(session.home.lock())
            except HomeBusy as busy:
                why = "the proxy needs its password, which commands cannot read while the node runs"
                raise Refused(why, hint=f"stop the node, or {without}") from busy
            path = str(session.home.database_path)
            database = Database.open(path, schemas=(), durability="power")
            stack.callback(database.close)
            return session.home_hooks.secrets.open_broker(
                StoppedNode(session.home_hooks, session.home, lambda: config, database)
            )

        session.home_hooks.proxy.use(config, cast(SecretsPort, _LazySecrets(open_secrets)))
        yield
