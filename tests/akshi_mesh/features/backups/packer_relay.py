"""A tiny program that takes the place of a node's backup packer, and has the test fork a real one.

The packer's imports take far longer than packing a test's home. This program lends its
standard streams to the fork, passes SIGTERM on to it, and exits with its code. The other end is the
`forked_packer` fixture.
"""

import os
import signal
import socket
import sys

ADDRESS_VARIABLE = "TEST_PACKER_SOCKET"


def command(address: str) -> tuple[str, ...]:
    return sys.executable, "-IS", __file__, address


def install() -> None:
    """Make each fork of this process use the relay, if its test has the fixture."""
    from akshi_mesh.features.backups import making
    from akshi_mesh.program import packer  # noqa: F401 - loaded for the forks

    run_packer = making._run_packer

    async def run_packer_or_relay(order):
        if address := os.environ.get(ADDRESS_VARIABLE):
            making._PACKER = command(address)
        return await run_packer(order)

    making._run_packer = run_packer_or_relay


def main() -> int:
    with socket.socket(socket.AF_UNIX) as test:
        test.connect(sys.argv[1])
        socket.send_fds(test, [b"\0"], [0, 1, 2])
        signal.signal(signal.SIGTERM, lambda *_: test.shutdown(socket.SHUT_WR))
        return int(test.recv(16))


if __name__ == "__main__":
    sys.exit(main())
