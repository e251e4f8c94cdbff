"""Follow deployments, and let others deploy agents here.

    agents deploy ─▶ sender.py ── order ──▶ receiver.py ─▶ review.py ─▶ a person, if needed
                     rollout.py ◀─ report ──     └─▶ the operations `add`, `update`, `remove`
                          └── transfer.py: the package, piece by piece ──▶

`rollout.py` decides who gets which version next, `review.py` what an order changes and who must
agree; neither does I/O. `ceiling.py` is the right to deploy. `later.py` finds later members of a
tag, and `errors.py` shows a deployer its agents' errors. Spec: docs/spec/deploy.md.
"""
