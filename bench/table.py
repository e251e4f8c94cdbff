"""Writes results into the tables of the manual's performance page and of this folder's README."""

import os
import platform
import re
from collections.abc import Mapping
from pathlib import Path

from bench.figure import Promise, Sample

PAGES = (
    Path(__file__).parents[1] / "docs" / "explanation" / "performance.md",
    Path(__file__).with_name("README.md"),
)
# The columns are the key, the result, a description and the baseline, which may be empty.
ROW = re.compile(r"^\| `(?P<key>\w+)` \| [^|]* \|(?P<rest>[^|]*\|(?P<baseline>[^|]*)\|)$", re.M)
_MEASURED = re.compile(r"^Measured on (?P<machines>.*)\.$", re.M)
_ALSO = "; partly on "


def with_results(page: str, results: Mapping[Promise, Sample], machine: str) -> str:
    """Return `page` with `results` in their rows, and with `machine` if it has any such row.

    The page keeps naming its earlier machines, unless every row is replaced.
    """
    by_key = {promise.key: (promise.unit, sample) for promise, sample in results.items()}

    def updated(row: re.Match[str]) -> str:
        if row["key"] not in by_key:
            return row[0]
        unit, sample = by_key[row["key"]]
        result = f"{_rounded(sample.value)} {unit}"
        if row["baseline"].strip():
            result += f" ({_rounded(sample.ratio)} ×)"
        return f"| `{row['key']}` | {result} |{row['rest']}"

    def named(line: re.Match[str]) -> str:
        earlier = [] if all(is_replaced) else line["machines"].split(_ALSO)
        return f"Measured on {_ALSO.join(dict.fromkeys([*earlier, machine]))}."

    is_replaced = [row["key"] in by_key for row in ROW.finditer(page)]
    return _MEASURED.sub(named, ROW.sub(updated, page)) if any(is_replaced) else page


def this_machine() -> str:
    """Describe this machine's CPU, kernel version and Python version."""
    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    kernel = ".".join(platform.release().split(".")[:2])
    return (
        f"{os.cpu_count()} cores of {model[1] if model else platform.machine()},"
        f" with Linux {kernel} and Python {platform.python_version()}"
    )


def _rounded(result: float) -> str:
    """Format `result` with three significant digits. Further digits would only be noise."""
    return f"{float(f'{result:.3g}'):,.10g}"
