"""Price an order with pandas. A person decides if its number starts with "ask"."""

import os

import akshi
import pandas as pd

_PRICES = pd.Series({"tea": 3, "rice": 2})
_IMPORT_ID = os.urandom(8).hex()


def price(item: str) -> tuple[int, str]:
    return int(_PRICES[item]), _IMPORT_ID


def answer(task) -> str:
    """Return the IDs of the imports that began and finished the order."""
    amount, first_import = akshi.step(price, "tea")
    if task.text.startswith("ask"):
        akshi.approval(f"{task.text}: {amount}")
    return f"{first_import} {_IMPORT_ID}"
