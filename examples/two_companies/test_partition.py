"""Run both companies' nodes, and cut the link between them."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from report import print_report

from akshi_mesh.client import NotCompleted
from testnet.pytest_plugin import StartTestnet

HERE = Path(__file__).parent


def test_a_call_waits_until_the_partition_heals(
    akshi_testnet: StartTestnet, capsys: pytest.CaptureFixture[str]
) -> None:
    mesh = akshi_testnet({"acme": HERE / "acme/runtime.toml", "shop": HERE / "shop/runtime.toml"})
    mesh.trust("acme", "shop", allow=["a2a:sales"], caps=["filesystem"])
    mesh.trust("shop", "acme")
    shop = mesh["shop"].client
    query = {"region": "north", "year": 2026}

    print_report(shop, 2026)
    assert capsys.readouterr().out == "north: 1550.00 (orders: 2)\nsouth: 760.00 (orders: 1)\n"
    with pytest.raises(NotCompleted):  # The shop has offered nothing to Acme.
        mesh["acme"].client.request("shop/planner", query)

    mesh.cut("acme")
    with ThreadPoolExecutor() as threads:
        trend = threads.submit(shop.request, "self/planner", query)
        with pytest.raises(TimeoutError):
            trend.result(timeout=1)
        mesh.heal()
        assert trend.result() == {"change": "570.00"}
