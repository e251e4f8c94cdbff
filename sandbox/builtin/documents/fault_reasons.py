"""Fault reasons that the documents agent has to tell apart.

A fault crosses the agent ABI as a code and a reason, and these cases share their code with other
errors. The host does not import an agent's code, so tests check that it gives these reasons.
"""

DATABASE_BUSY = "another task of this agent is writing"
READ_AGAIN = "; read again"  # ends the reason if the database may have changed since a read
PERMISSION_DENIED = "may not be read by this node"
