"""Nodes and commands with long timeouts in place of the product's one-second ones.

A node is killed a second after `stop`, and a silent caller is dropped after a second. On a busy
machine, that can also hit a healthy one. Forks and `world.typed` use long timeouts, while tests of
a hung node use the real limits.
"""

import sys

from akshi_mesh.program.run import lean_imports

END_S = 20.0
FIRST_MESSAGE_S = 60.0
# An `akshi-node` with long timeouts for its shutdown and for a caller's or peer's first message.
PATIENT = (sys.executable, "-c", "from tests.patient import main; raise SystemExit(main())")


def extend_shutdown_timeout() -> None:
    """Give this process's node enough time to shut down gracefully."""
    with lean_imports("rich", "h2"):
        from akshi_mesh.features.node import service
        from akshi_mesh.process.shutdown_watchdog import ShutdownWatchdog
        from akshi_mesh.storage import page_upkeep

    ShutdownWatchdog.__init__.__kwdefaults__["grace_s"] = END_S
    service.STOPPED_S = END_S
    page_upkeep.FIRST_CHECK_S = 3_600.0  # it would race with tests that damage a running node


def main() -> int:
    extend_shutdown_timeout()
    from akshi_mesh.features.inference.remote import wire
    from akshi_mesh.program.main import main as akshi_node
    from akshi_mesh.transport import authenticator
    from akshi_mesh.transport.streams.multiplexer import Multiplexer

    authenticator.INITIATION_S = FIRST_MESSAGE_S
    wire.GREETING_S = FIRST_MESSAGE_S
    Multiplexer.open.__kwdefaults__["timeout_s"] = FIRST_MESSAGE_S
    return akshi_node()
