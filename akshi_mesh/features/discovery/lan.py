"""The helper process that handles multicast DNS for the node.

Anyone on the local network can send it packets, and some take a second to parse. A separate process
keeps them away from the node's event loop, memory and keys.

    input     this node's announcement, or null; then names to look up
    output    a `FoundPlace` or null for each input line

Each line is one JSON value.
"""

import json
import os
import resource
import sys
from contextlib import closing
from typing import Any, Final, TypedDict

from zeroconf import ServiceInfo, Zeroconf

from sandbox.kernel import landlock, libc
from sandbox.worker import confine

SERVICE: Final = "_akshi._tcp.local."
NETWORK: Final = "network"
ANSWER_MS: Final = 1_500  # timeout for one lookup
HOSTS_MAX: Final = 8  # hosts per response
MEMORY_BYTES_MAX: Final = 512 << 20  # address space; other hosts can fill a 10,000-record cache


class FoundPlace(TypedDict):
    """A node's addresses, port and mesh network name, as announced over multicast DNS.

    Any machine on the LAN can send an announcement, so the contents are unverified.
    """

    hosts: list[str]
    port: int
    network: str


def record(name: str, answer: FoundPlace) -> ServiceInfo:
    """Build the DNS-SD service record that announces `name` at the addresses in `answer`."""
    return ServiceInfo(
        SERVICE,
        f"{name}.{SERVICE}",
        parsed_addresses=answer["hosts"],
        port=answer["port"],
        properties={NETWORK: answer["network"]},
        server=f"{name}.{SERVICE}",
    )


def answer_of(found: ServiceInfo | None) -> FoundPlace | None:
    """Convert a zeroconf lookup result, or return None if it is missing or incomplete."""
    if found is None or not found.port:
        return None
    return FoundPlace(
        hosts=found.parsed_scoped_addresses()[:HOSTS_MAX],
        port=found.port,
        network=found.decoded_properties.get(NETWORK) or "",
    )


def main(node_pid: int) -> None:
    """Run the multicast DNS helper process for the node whose PID is `node_pid`.

    The first JSON line on stdin is the node's own announcement, or null. Each later line is a name
    to look up, and the result is printed as JSON. Return when stdin closes.
    """
    confine.die_with(node_pid)
    confine.lower_priority()
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    if libc.LINUX and (version := landlock.abi()):
        libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
        landlock.restrict(version)  # no files can be opened after this
    with closing(Zeroconf()) as lan:
        own = json.loads(sys.stdin.readline())
        if own is not None:
            # The name is derived from a public key, so there is no need to probe for conflicts.
            lan.register_service(record(*own), cooperating_responders=True)
        _print_json(None)
        for line in sys.stdin:
            name = f"{json.loads(line)}.{SERVICE}"
            _print_json(answer_of(lan.get_service_info(SERVICE, name, ANSWER_MS)))


def _print_json(value: Any) -> None:
    print(json.dumps(value), flush=True)


if __name__ == "__main__":
    try:
        main(int(sys.argv[1]))
    except OSError as failure:  # no network yet, or the port is in use
        _print_json({"failure": failure.strerror or str(failure)})
        os._exit(1)
