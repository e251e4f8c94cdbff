"""Nodes and commands that wait long where the product waits for a second.

A node that has not ended a second after `stop` is killed, and a caller that is silent for a second
is dropped. On a busy machine, that also happens to a sound one. Forks and `world.typed` wait long
for an end; tests of a node that hangs use the real limits.
"""

import sys

from akshi_mesh.program.run import lean_imports

END_S = 20.0
FIRST_MESSAGE_S = 60.0
# `akshi-node`, which waits long for its own end, and for the first message of a caller or a peer.
PATIENT = (sys.executable, "-c", "from tests.patient import main; raise SystemExit(main())")


def wait_long_for_the_end() -> None:
    """Give the node of this process the time to end in order."""
    with lean_imports("rich", "h2"):
        from akshi_mesh.features.node import service
        from akshi_mesh.node import ShutdownWatchdog

    ShutdownWatchdog.__init__.__kwdefaults__["grace_s"] = END_S
    service.STOPPED_S = END_S


def main() -> int:
    wait_long_for_the_end()
    from akshi_mesh.features.inference.remote import wire
    from akshi_mesh.program.main import main as akshi_node
    from akshi_mesh.transport import authenticator
    from akshi_mesh.transport.streams.multiplexer import Multiplexer

    authenticator.INITIATION_S = FIRST_MESSAGE_S
    wire.GREETING_S = FIRST_MESSAGE_S
    Multiplexer.open.__kwdefaults__["timeout_s"] = FIRST_MESSAGE_S
    return akshi_node()
