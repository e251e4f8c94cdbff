"""A link with a limited rate to an S3 server, for code that does not run in trio."""

from collections.abc import Iterator
from contextlib import contextmanager

from anyio.from_thread import start_blocking_portal

from testnet.slow_path import SlowPath
from testnet.workload import LinkShape


def shape_of(mbit_per_s: float) -> LinkShape:
    return LinkShape(kbit_per_s=1_000 * mbit_per_s, round_trip_s=0.02)


@contextmanager
def link_to(url: str, mbit_per_s: float) -> Iterator[tuple[SlowPath, str]]:
    """Yield a link to the server at `url` on loopback, and the URL at its near end."""
    scheme, _, address = url.partition("://")
    link = SlowPath(shape_of(mbit_per_s))
    with (
        start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(link.proxy(address)) as near,
    ):
        yield link, f"{scheme}://localhost:{near.rpartition(':')[2]}"
