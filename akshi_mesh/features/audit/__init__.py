"""Read the log of acts, refusals, approvals and payments.

reader.py         reads and checks the log and its signed checkpoints
receipts.py       the signatures of both nodes about a task; reconcile.py compares them with a peer
calls.py          tells an own device which calls its tasks have made
export.py         writes the log as files for standard tools
verify_audit.py   checks such files without a node

Features write to the log through `akshi_mesh.storage.audit_log`.
"""
