"""Records: objects whose fields merge, as a pure function of the journal entries with one tag.

`patch.py` is the format of those entries, `merge.py` computes a record from them, and `changes.py`
selects an update's fields. These do no I/O, so the mock host shares them. `index.py`
stores the merged records of a node, for queries and for `writing.py`.
Counters and sets start in `accumulator.py`.
For `find`, `list`, `count` and `sum`, read `conditions.py`, `key_store.py` and `planner.py`.
Specs: docs/spec/records.md and docs/spec/queries.md.
"""
