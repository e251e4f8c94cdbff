"""The originally published example configurations, verbatim."""

DECLARED = """\
[[agents]]
name = "researcher"
wasm_path = "researcher.wasm"

[agents.capabilities]
inference = true
journal = true
http_fetch = true
database = true
a2a = true
mcp = true
"""

ENDPOINTS = """\
[[agents]]
name = "researcher"

[agents.capabilities]
http_fetch = true

[agents.endpoints]
allowed = ["api.example.com", "cdn.example.com"]
"""

# The published example shows this as the continuation of an earlier entry.
APPROVAL = """\
[[agents]]
name = "researcher"

[agents.capabilities]
http_fetch = true

[agents.approval]
http_fetch = true   # Require approval for each HTTP request
"""
GATE = APPROVAL.partition("\n\n[agents.approval]")
