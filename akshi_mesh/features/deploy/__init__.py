"""Track deployments, and let others deploy agents here.

    agents deploy ─▶ sender.py ── order ──▶ receiver.py ─▶ review.py ─▶ approval, if needed
                     rollout.py ◀─ report ──     └─▶ the operations `add`, `update`, `remove`
                          └── transfer.py: the package, in chunks ──▶

A deploy order tells a node to install or remove an agent. Start with the two sans-I/O modules:
`rollout.py` decides which node gets which version next, and `review.py` what an order changes and
whether it needs approval. `ceiling.py` defines deploy permissions, `tag_watcher.py` finds nodes
that get a tag later, and `errors.py` reports an agent's errors to its deployer. Spec:
docs/spec/deploy.md.
"""
