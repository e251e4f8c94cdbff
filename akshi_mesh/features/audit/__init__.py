"""Read, verify and export the tamper-evident audit log.

Features write to the log through `akshi_mesh.storage.audit_log`. Start with `reader.py`.

    reader.py         reads and verifies the log and its signed checkpoints
    receipts.py       stores both nodes' signatures for each task
    reconcile.py      compares those receipts with a peer's
    calls.py          reports a task's host calls to the own device that sent it
    export.py         exports the log for standard transparency log tools
    verify_audit.py   verifies an export without a node
"""
