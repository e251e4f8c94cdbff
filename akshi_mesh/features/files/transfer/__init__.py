"""Move the files of entries between nodes. Spec: docs/spec/files.md.

`exchange.py` runs two tasks for each linked peer: `holders.py` learns which files the peer has, and
`fetcher.py` fetches them. `reads.py` fetches a file that someone has opened, `sender.py` answers
peers, and `reports.py` says what has yet to arrive.
"""
