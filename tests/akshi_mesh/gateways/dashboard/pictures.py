"""Take the pictures of README and docs: `python -m tests.akshi_mesh.gateways.dashboard.pictures`.

They show running nodes whose agents did what `fill` lists; only the payments of past days are
written into the database.
"""

import json
import random
import time
from pathlib import Path

from playwright.sync_api import Page, sync_playwright

from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.process.home import Home
from sandbox.rules.budget import DAY_MS, LEDGER, Cost
from tests.akshi_mesh.features.spend.spend_node import SpendNode, euro_cents
from tests.akshi_mesh.gateways.dashboard.test_browser import (
    CHROMIUM,
    SPEND,
    home_of,
    log_in,
    request,
)
from tests.promises import world
from tests.promises.world import HOSTILE, Node, agent

IMAGES = Path(__file__).parents[4] / "docs" / "images"
ENTRIES = (
    "the air pump is with Ines until Friday",
    "new tyres for the van: 4 × 81 EUR, garage Ortiz",
    "the bicycle has a flat tyre",
)


def fill_past(home: Home) -> None:
    """Let the agent `buyer` spend something on each of the last days."""
    past = SpendNode(
        path=str(home.database_path), now_ms=time.time_ns() // 1_000_000 - 13 * DAY_MS - 3_600_000
    )
    draw = random.Random(4)
    for number in range(28):
        cost = Cost(euro_cents(draw.randrange(10, 90)), LEDGER, draw.choice(("shop", "garage")))
        past.reserve(number, cost)
        past.commit(number)
        past.now_ms += DAY_MS * (number % 2)
    past.database.close()


def fill(node: Node) -> None:
    call = node.process.client.call
    for text in ENTRIES:
        call(journals.append, "notes", text, tag="note")
    wanted = [
        ["journal.append", "answer", "a patch and new valves are in the garage"],
        ["database.query", "SELECT 1", ""],
        ["journal.search", "tyre", 3],
    ]
    node.ask("self/clerk", json.dumps(wanted))
    node.ask("server/librarian", "Where is the air pump?")
    call(audit.verify)
    request(node, "buyer", "map store", memo="map of the harbour")


def shoot(page: Page, name: str, *, height: int = 720) -> None:
    page.set_viewport_size({**page.viewport_size, "height": height})
    page.screenshot(path=IMAGES / f"dashboard-{name}.png")


def main() -> None:
    config = "".join(
        (
            '[mesh]\nnetwork = "home"\n[spend]\ndaily = "10.00EUR"\n',
            agent("buyer", HOSTILE / "caller.wasm", capabilities=["spend"]) + SPEND,
            agent("clerk", HOSTILE / "caller.wasm", capabilities=["journal"]),
            "[agents.approval]\njournal = false\n",
        )
    )
    friend = '[mesh]\nnetwork = "home"\n' + agent("librarian", "echo")
    with world.directory() as directory, sync_playwright() as playwright:
        nodes = [world.node(directory, "laptop", config)]
        nodes += [world.node(directory, name, friend) for name in ("server", "studio")]
        laptop, *others = nodes
        fill_past(laptop.process.home)
        with world.running(*nodes):
            for other in others:
                laptop.trust(other, "a2a:*", "journal:*")
                other.trust(laptop, "a2a:*", "journal:*")
            fill(laptop)
            page = log_in(playwright.chromium.launch(executable_path=CHROMIUM), laptop)
            shoot(page, "home", height=620)
            page.get_by_role("link", name="to map store").click()
            shoot(page, "approval")
            page.goto(f"{home_of(page)}/peers")
            shoot(page, "peers", height=420)


if __name__ == "__main__":
    main()
