"""Keep the files of journal entries with a node's automatic copies.

Files are large and never change, so they are not in a copy's parts. Each is sealed once
(`segments.py`), and a copy only has a list of those that it needs (`file_list.py`). They travel
after the copy, on a stream and a quota of their own, so that they can never stop one. Start with
`store.py` for a holder. `file_transfer` sends and receives them.

Spec: docs/spec/copies.md §7.
"""
