"""Move the files of entries between nodes. Spec: docs/spec/files.md.

`exchange.py` runs two tasks for each linked peer: `holders.py` learns which files the peer has, and
`fetcher.py` fetches them. `topics.py` chooses the logs to ask about, `reads.py` fetches a file that
someone has opened, and `sender.py` answers peers. `reports.py` says what has yet to arrive, and
`gaps.py` what cannot arrive.
"""
