"""The owner's policy, as pure functions and value objects. Start reading at `permissions.py`.

Each module makes one decision without doing I/O: whether the sender may use a capability
(`permissions.py`), whether a URL is allowed (`endpoint.py`), whether a call needs approval
(`approvals.py`, `labels.py`), whether it fits the budget (`budget.py`), where a secret may be sent
(`secrets.py`), which SQL is allowed (`sql.py`), and whether a task is making progress
(`progress.py`).
"""
