"""Tasks for any node with a tag, such as @gpu/clerk.

    sender:  placer.py ── is there room? (messages.py) ──▶ member.py   :member
                 └─ search.py ── an offer at the broker (offers.py) ──▶

A task for a pool waits at its sender until a member has room. `claims.py` chooses that member, and
does no I/O. From then on it is an ordinary task of that member, unless it may run twice and
`failover.py` finds the member lost. `words.py` says why a task still waits.
Spec: docs/spec/pools.md.
"""
