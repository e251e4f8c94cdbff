"""Check wasmtime, which runs agents, for known vulnerabilities.

This feature has only commands, in `commands/advisories/`.
"""
