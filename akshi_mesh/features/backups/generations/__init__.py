"""Make an old machine stand down after its device was restored on another one.

A restored device keeps its key, so two machines may have the same one. A *generation* is the
owner's signed statement of which machine is in service. A node that learns of a newer generation of
its own key *stands down*: it stops, and refuses to start again.

`files.py` stores the generations that a home knows, and decides which are superseded. `exchange.py`
sends them to other nodes and stops a superseded one. `notices.py` has the messages for the owner,
and `commands/backups/take_over.py` puts a node back into service.
Spec: docs/spec/generations.md.
"""
