"""The baseline of `bench.record_queries`: with_mango PROGRAM FOLDER ROUNDS.

FOLDER has items.json. The index of the first page is declared before the import, as an application
would, so CouchDB may build it in the background meanwhile.
"""

import json
import statistics
import sys
import time
from pathlib import Path
from typing import Final

from bench.peers.programs import JsonServer, idle_cpu_s
from bench.peers.with_couchdb import LOADED_AT_ONCE, PORTS, start_server

MONTHS: Final = [f"{year}-{month:02}" for year in (2030, 2031) for month in range(1, 13)]
PAGES: Final = 4 * MONTHS  # the month of each measured page
PAGE: Final = 50
INDEXES: Final = {"expiry": ["expiry"], "price": ["price", "expiry"]}  # by the order they serve


def _declare(server: JsonServer, order_by: str) -> None:
    server.call(
        "POST", "/orders/_index", {"index": {"fields": INDEXES[order_by]}, "ddoc": order_by}
    )


def _page(server: JsonServer, month: str, order_by: str) -> float:
    """Return the seconds that a page takes."""
    selector = {"price": {"$gte": 0}} if order_by == "price" else {}
    query = {
        "selector": selector | {"expiry": {"$gte": f"{month}-01", "$lte": f"{month}-28"}},
        "sort": [order_by],
        "limit": PAGE,
        "use_index": order_by,
    }
    began_s = time.perf_counter()
    page = server.call("POST", "/orders/_find", query)
    taken_s = time.perf_counter() - began_s
    assert page["docs"], "the page is empty"
    assert "was not used" not in page.get("warning", ""), page["warning"]
    return taken_s


def _first_page(server: JsonServer, order_by: str) -> float:
    """Return the seconds until an index answers. A request times out if building it takes 60 s."""
    began_s = time.perf_counter()
    while True:
        try:
            _page(server, MONTHS[0], order_by)
        except ConnectionError as error:
            if '"error":"timeout"' not in str(error):
                raise
        else:
            return time.perf_counter() - began_s


def main(program: Path, folder: Path, rounds: int) -> None:
    items = json.loads((folder / "items.json").read_text())
    documents = [{"_id": item_id, **fields} for item_id, fields in items.items()]
    pid, server = start_server(program, folder / "couchdb", PORTS[0])
    _declare(server, "expiry")
    for start in range(0, len(documents), LOADED_AT_ONCE):
        part = documents[start : start + LOADED_AT_ONCE]
        server.call("POST", "/orders/_bulk_docs", {"docs": part})
    first_page_s = _first_page(server, "expiry")
    _declare(server, "price")
    _first_page(server, "price")
    idle_cpu_s([pid])

    def median_ms(order_by: str) -> float:
        return 1_000 * statistics.median(_page(server, month, order_by) for month in PAGES)

    costs = [[first_page_s, median_ms("expiry"), median_ms("price")] for _ in range(rounds)]
    print(json.dumps(costs))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]))
