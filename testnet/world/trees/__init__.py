"""Simulate trees of sites under faults: `python -m testnet sim --trees`.

`world.py` links the nodes as plain invitations do. `story.py` is one theft, cleanup or withdrawal,
which an owner answers with at most one command. `oracle.py` then checks what every node shows.
`private.py` adds a journal to each branch, and `node.py` the suspensions that protect it.
"""
