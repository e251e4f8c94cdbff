"""Let a command reach the web through the proxy of its node."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from typing import Any, cast

import structlog

from akshi_mesh.cli.session import Session
from akshi_mesh.context.hooks import home_hooks
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.errors import Refused
from akshi_mesh.process.home import HomeBusy
from sandbox.ports import SecretsPort
from sync.storage.database import Database


class _LazySecrets:
    """Opens the secrets at their first use, which may ask for a passphrase."""

    def __init__(self, open_secrets: Callable[[], SecretsPort]) -> None:
        self._open = cache(open_secrets)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._open(), name)


@contextmanager
def proxy_of_node(session: Session, *, without: str) -> Iterator[None]:
    """Make the connections of this process as `[proxy]` says.

    `without` says how a person can do without the network.
    """
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # a command has no log
    config = session.last_config()
    with ExitStack() as stack:

        def open_secrets() -> SecretsPort:
            # The use of a secret is recorded, and only the holder of the lock may write the log.
            session.require_home()
            try:
                stack.enter_context(session.home.lock())
            except HomeBusy as busy:
                why = "the proxy needs its password, which is not available while the node runs"
                raise Refused(why, hint=f"stop the node, or {without}") from busy
            path = str(session.home.database_path)
            database = Database.open(path, schemas=(), durability="power")
            stack.callback(database.close)
            return home_hooks().secrets(StoppedNode(session.home, lambda: config, database))

        home_hooks().use_proxy(config, cast(SecretsPort, _LazySecrets(open_secrets)))
        yield
