"""Approve or deny agents' requests.

When the gate decides that a call needs approval, this feature stores the request, shows it to
operators and collects their votes. Start reading at `local.py`.

    local.py      approval requests from this node's agents; `store.py` has their table
    remote.py     exchanges requests and votes with other nodes
    views.py      lists and answers requests of both kinds
    operators.py  who may vote
    always.py     answers with an "always" rule; see also rules.py, choices.py and devices.py
    wording.py    human-readable descriptions of requests
    lines.py      formats those descriptions for a terminal
"""
