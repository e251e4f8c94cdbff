"""A router that limits the rate of real TCP and drops packets, in private namespaces. Needs root.

    this process ──── router (tbf in both directions) ──── FAR_HOST

The limit is on a router because a sender's kernel would notice drops on its own device.
"""

import json
import socket
import subprocess
from typing import Final

ISOLATED: Final = ("unshare", "--mount", "--net")  # a command prefix
ON_FAR_HOST: Final = ("ip", "netns", "exec", "far")  # a command prefix
FAR_HOST: Final = "10.0.2.2"
QUEUE_BYTES: Final = 9_000
ETHERNET_HEADER_BYTES: Final = 14
_SETUP: Final = f"""\
mount -t tmpfs tmpfs /run
ip netns add router
ip netns add far
ip link set lo up
ip link add uplink type veth peer name near netns router
ip -n far link add uplink type veth peer name far netns router
ip address add 10.0.1.2/24 dev uplink
ip -n router address add 10.0.1.1/24 dev near
ip -n router address add 10.0.2.1/24 dev far
ip -n far address add {FAR_HOST}/24 dev uplink
ip link set uplink addrgenmode none up
ip -n router link set near addrgenmode none up
ip -n router link set far addrgenmode none up
ip -n far link set uplink addrgenmode none up
ip route add 10.0.2.0/24 via 10.0.1.1 congctl ALGORITHM
ip -n far route add 10.0.1.0/24 via 10.0.2.1 congctl ALGORITHM
ip netns exec router sysctl -w net.ipv4.ip_forward=1"""


def create(congestion_control: str) -> None:
    """Create the router and the far host. This process must have been started under `ISOLATED`."""
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "the namespace is not new"
    for command in _SETUP.replace("ALGORITHM", congestion_control).splitlines():
        _run(command)


def limit(kbit_per_s: int) -> None:
    """Set the rate of each direction."""
    shape = f"tbf rate {kbit_per_s}kbit burst 1600 limit {QUEUE_BYTES}"
    for device in ("near", "far"):
        _run(f"tc -n router qdisc replace dev {device} root {shape}")


def carried_bytes() -> int:
    """Return the IP bytes that have crossed in both directions since the first `limit`."""
    return _total("bytes") - ETHERNET_HEADER_BYTES * _total("packets")


def dropped_packets() -> int:
    return _total("drops")


def _total(counter: str) -> int:
    queues = json.loads(_run("tc -n router -json -statistics qdisc show"))
    return sum(queue[counter] for queue in queues if queue["kind"] == "tbf")


def _run(command: str) -> bytes:
    return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE).stdout
