"""A benchmark run replaces its results in the published tables."""

import argparse
from collections import Counter
from unittest.mock import Mock

from bench import (
    consumers,
    files,
    journals,
    real_work,
    record_queries,
    records,
    records_transfer,
    table,
)
from bench.__main__ import _long_promises
from bench.figure import NO_GOAL, Promise, Sample
from bench.promises import PROMISES

PAGE = """Measured on a slide rule.

| Key | Result | Measurement | Baseline |
| --- | --- | --- | --- |
| `alone` | 1 ms | Without a baseline | |
| `beside` | 1 ms (1 ×) | With a baseline | Plain TCP |
| `other` | 7 ms | Not measured in this run | |
"""


def promise(key):
    return Promise(key, "ms", NO_GOAL, NO_GOAL, lambda: Sample(0))


def test_run_replaces_only_its_rows():
    results = {promise("alone"): Sample(1234567.0), promise("beside"): Sample(3.0, 7.0)}
    assert table.with_results(PAGE, results, "a slide rule") == (
        PAGE.replace("| 1 ms |", "| 1,230,000 ms |").replace("1 ms (1 ×)", "3 ms (0.429 ×)")
    )


def test_page_names_each_machine_until_one_run_replaces_all_rows():
    some = {promise("alone"): Sample(1.0)}
    mixed = table.with_results(PAGE, some, "an abacus")
    assert mixed.startswith("Measured on a slide rule; partly on an abacus.\n")
    assert table.with_results(mixed, some, "an abacus") == mixed
    every = {promise(key): Sample(1.0, 1.0) for key in ("alone", "beside", "other")}
    assert table.with_results(mixed, every, "an abacus").startswith("Measured on an abacus.\n")


def test_page_without_a_measured_row_keeps_its_machine():
    assert table.with_results(PAGE, {promise("elsewhere"): Sample(1.0)}, "an abacus") == PAGE


def test_each_published_row_is_one_benchmark_and_each_default_benchmark_has_a_row():
    pages = "".join(path.read_text() for path in table.PAGES)
    rows = Counter(row["key"] for row in table.ROW.finditer(pages))
    others = _long_promises(argparse.Namespace(long=1, rounds=1), Mock())
    others += (*journals.promises(1, 1), *record_queries.promises(1, 1))
    others += (*records_transfer.promises(1, 1), *consumers.promises(1, 1))
    others += (*real_work.promises(Mock(), 1), *records.promises(1, 1), *files.promises(1, 1))
    default_keys = {promise.key for promise in PROMISES}
    assert default_keys <= set(rows) <= default_keys | {promise.key for promise in others}
    assert [key for key, count in rows.items() if count > 1] == []
