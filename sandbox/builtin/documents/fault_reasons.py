"""Fault reasons that the documents agent has to tell apart.

A fault crosses the agent ABI as a code and a reason, and these cases share their code with other
errors. The host builds the reasons from these constants, so both sides always agree on them.
"""

DATABASE_BUSY = "another task of this agent is writing"
PERMISSION_DENIED = "may not be read by this node"
