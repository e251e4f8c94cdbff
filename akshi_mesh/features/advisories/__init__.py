"""Check wasmtime, which runs agents, for known faults.

These are the commands that show, refresh and assess them; `sandbox/advisories/` reads and compares
the lists. SECURITY.md has the steps from an advisory to a release.
"""
