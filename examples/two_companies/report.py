"""The shop's program, which prints Acme's sales by region. Usage: python report.py HOME YEAR"""

import sys
from dataclasses import dataclass
from decimal import Decimal

from akshi_mesh.client import Client, connect


@dataclass
class Total:
    orders: int
    amount: Decimal


def print_report(node: Client, year: int) -> None:
    for region in ("north", "south"):
        total = node.request("acme/sales", {"region": region, "year": year}, returns=Total)
        print(f"{region}: {total.amount} (orders: {total.orders})")


if __name__ == "__main__":
    with connect(home=sys.argv[1]) as node:
        print_report(node, int(sys.argv[2]))
