"""Send tasks to any node with a tag, such as @gpu/clerk.

    sender:  placer.py ── capacity query (messages.py) ──▶ member.py   :member
                 └─ search.py ── offer via the broker (offers.py) ──▶

A pool task is queued on its sender, as an `Order`, until a member has capacity. Start with
`placer.py`, which assigns it using the sans-I/O logic in `claims.py`. It then becomes an ordinary
task on that member, unless it is allowed to run twice and `failover.py` finds the member
unresponsive. `departures.py` ends the tasks of a revoked member, and `explanations.py` explains why
a task is still waiting, and `turns.py` shares a member between batches and other senders.
Spec: docs/spec/pools.md.
"""
