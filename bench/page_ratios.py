"""Compare the node's CPU time for the dashboard's lists with that for the same API calls.

The large home is that of `bench.pages`, with 20,000 records and 200 waiting approval requests.
The small home has a hundredth of that. Neither the browser's nor the client's time counts.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from akshi_mesh.client import Client
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.task import operations as tasks
from bench import pages
from bench.arena import Arena, Servers
from bench.batches import agent_entries
from bench.figure import Promise, Sample, without_target
from bench.local_node import cpu_s, temporary_directory
from bench.node_commands import pid_of
from bench.records import JOURNAL, work_orders
from testnet.processes import NodeProcess, Testnet, mesh_journal, wait_for

RECORDS: Final = 20_000
WAITING: Final = 200
REQUESTS: Final = 10
SMALL_SHARE: Final = 0.01
# Each page's path, and the call that returns its rows.
PAGES: Final[dict[str, tuple[str, Callable[[Client], object]]]] = {
    "tasks": ("/tasks", lambda api: api.call(tasks.list_, is_brief=True, limit=50)),
    "entries": ("/journals/notes", lambda api: api.call(journal.newest, "notes", limit=50)),
    "records": (f"/journals/{JOURNAL}", lambda api: api.call(records.browse, JOURNAL, limit=50)),
    "approvals": ("/approvals", lambda api: api.call(approvals.list_, state="all")),
}


@contextmanager
def _node(share: float) -> Iterator[tuple[NodeProcess, pages.Browser]]:
    with temporary_directory() as folder:
        node = NodeProcess.create("node", folder / "node", pages.CONFIG)
        pages.fill(node, share)
        more = mesh_journal(JOURNAL) + agent_entries(folder, {"lifecycle": ""})
        node.config.write_text(pages.CONFIG + more)
        with Testnet([node]).running():
            api = node.client
            api.records(JOURNAL).update_many(work_orders(round(RECORDS * share)), atomic=False)
            api.ask("self/lifecycle", "plain")  # The first start may compile the Python runtime.
            waiting = max(1, round(WAITING * share))
            for number in range(waiting):
                api.send("self/lifecycle", f"decide {number}")
            wait_for(lambda: len(api.call(approvals.list_)) == waiting, "the approval requests")
            yield node, pages.Browser(node)


def _measure(arena: Arena, home: Servers[tuple[NodeProcess, pages.Browser]], page: str) -> Sample:
    node, browser = arena.started(home)
    path, call = PAGES[page]

    def cpu_ms(request: Callable[[], object]) -> float:
        request()
        pages.wait_idle(node)  # The first request may have begun to build an index.
        before_s = cpu_s(pid_of(node))
        for _ in range(REQUESTS):
            request()
        return 1e3 * (cpu_s(pid_of(node)) - before_s) / REQUESTS

    return Sample(cpu_ms(partial(browser.get, path)), cpu_ms(partial(call, node.client)))


def promises(arena: Arena, scale: float, rounds: int) -> list[Promise]:
    """Return these benchmarks. Each reports the median of `rounds` pairs of measurements."""
    homes = {"small": partial(_node, SMALL_SHARE), "large": partial(_node, scale)}
    return [
        without_target(f"{page}_page_{size}_vs_api", partial(_measure, arena, home, page), rounds)
        for size, home in homes.items()
        for page in PAGES
    ]
