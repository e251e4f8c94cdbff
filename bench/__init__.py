"""Benchmarks of the promised numbers, each with its yardstick: ``python -m bench --json``.

`promises.py` lists the figures, and each other file measures some of them. A figure (`figure.py`)
is a ratio to a yardstick of the same run, so it holds on other machines. `peers/` has the same work
on other frameworks. The results are in docs/explanation/performance.md.
"""
