"""The stock example on four real nodes, set up as its README says."""

import shutil
from contextlib import ExitStack, suppress

import httpx
import pytest

from akshi_mesh.client import connect
from tests.howto.page import Page, Step
from tests.howto.workbench import ROOT, workbench_for
from tests.promises import world

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples/stock"
README = Page.read(EXAMPLE / "README.md")


def items(site, path="/items", **parameters):
    response = site.get(path, params=parameters)
    assert response.is_success, response.text
    return response.json()["items"]


def has_the_stock(site):
    with suppress(httpx.ConnectError):
        return site.get("/items").json().get("matches", 0) >= 6  # its node may still be starting
    return False


@pytest.fixture(scope="module")
def mesh():
    """Yield the workbench, its directory, and an HTTP client for each site."""
    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        workbench_for(README, monkeypatch) as (bench, directory, ports),
        ExitStack() as stack,
    ):
        shutil.copytree(EXAMPLE, directory, dirs_exist_ok=True)
        for step in README.steps:
            bench.do(step)
        urls = [f"http://127.0.0.1:{ports[port]}" for port in ("8000", "8001", "8002", "8003")]
        sites = [
            stack.enter_context(httpx.Client(base_url=url, timeout=world.WAIT_S, trust_env=False))
            for url in urls
        ]
        world.wait_until(lambda: all(map(has_the_stock, sites)), "the items at each site")
        yield bench, directory, sites


def write(site, method, path, qty, key):
    return site.request(method, path, json={"qty": qty}, headers={"Idempotency-Key": key})


def generators(sites):
    return [items(site, name="generator 5")["gen5"] for site in sites]


def test_application_is_short():
    assert sum(len(path.read_text().splitlines()) for path in EXAMPLE.rglob("*.py")) <= 95


def test_offline_loans_add_up_until_a_stock_take(mesh):
    bench, _, sites = mesh
    hq, north, south, _ = sites

    def wait_for(**expected):
        world.wait_until(
            lambda: all(item | expected == item for item in generators(sites)), str(expected)
        )

    bench.do(Step("akshi-node stop --home hq", ("…",)))
    for site in north, north, south:
        write(site, "POST", "/items/gen5/loans", 1, "loan").raise_for_status()
    north.put("/items/gen5/tags/serviced").raise_for_status()
    south.delete("/items/gen5/tags/power").raise_for_status()
    assert [item["qty"] for item in generators([north, south])] == [9, 9]
    bench.do(Step("akshi-node run --detach --home hq", ("…",)))
    world.wait_until(lambda: has_the_stock(hq), "the restarted node")
    wait_for(qty=8, tags=["on-loan", "serviced"])

    write(hq, "PUT", "/items/gen5/qty", 41, "count").raise_for_status()
    wait_for(qty=41)
    write(south, "POST", "/items/gen5/loans", 2, "second loan").raise_for_status()
    wait_for(qty=39)


def test_searches_and_lists(mesh):
    _, _, (_, north, _, _) = mesh
    assert list(items(north, name="GEN")) == ["gen12", "gen5", "gent"]
    assert list(items(north, name="gen", tag="cold")) == ["gent"]
    assert list(items(north, "/low")) == ["gen12", "insulin"]
    assert list(items(north, "/expiring", before="2027-03-01")) == ["insulin", "gent"]
    refused = write(north, "POST", "/items/mistyped/loans", 1, "typo")
    assert (refused.status_code, "does not exist" in refused.text) == (400, True)


def test_pages_have_each_item_once(mesh):
    _, directory, (hq, *_) = mesh
    tarps = {f"t{n}": {"name": f"Tarp {n:02}", "qty": 100} for n in range(45)}
    with connect(home=directory / "hq") as node:
        node.records("items").update_many(tarps)
    pages = [hq.get("/items", params={"name": "tarp"}).json()]
    while after := pages[-1]["after"]:
        pages.append(hq.get("/items", params={"name": "tarp", "after": after}).json())
    assert [key for page in pages for key in page["items"]] == list(tarps)
    assert [(page["matches"], page["units"]) for page in pages] == [(45, 4_500)] * 3


def test_laptops_loan_reaches_the_other_depot(mesh):
    _, _, (_, _, south, laptop) = mesh
    write(laptop, "PUT", "/items/gen12/qty", 3, "count").raise_for_status()
    write(laptop, "POST", "/items/gen12/loans", 2, "loan").raise_for_status()
    world.wait_until(lambda: items(south, name="gen")["gen12"]["qty"] == 1, "the laptop's loan")


def test_only_the_headquarters_sets_prices(mesh):
    _, _, (hq, north, _, laptop) = mesh
    hq.put("/prices/gen5", json={"cents": 900}).raise_for_status()
    prices = {"gen5": {"cents": 900}}
    world.wait_until(lambda: laptop.get("/prices").json().get("items") == prices, "the price")
    for site in north, laptop:
        refused = site.put("/prices/gen5", json={"cents": 1})
        assert (refused.status_code, "read-only" in refused.text) == (400, True)
        assert items(site, "/prices") == prices
