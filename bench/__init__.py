"""Benchmarks for the project's performance targets: ``python -m bench --json``.

Start with `figure.py`, which defines a benchmark, and `promises.py`, which lists the default set.
Where possible, a result is a ratio to a baseline from the same run (`yardstick` in reports), so
that it is comparable across machines. `peers/` implements the same workloads on other frameworks.
README.md has the results, and docs/explanation/performance.md explains the main ones.
"""
