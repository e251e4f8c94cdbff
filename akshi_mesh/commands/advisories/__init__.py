"""The `advisories` commands.

Start with `commands.py`, which lists, refreshes and dismisses security advisories.
`sandbox/advisories/` parses them and compares them with the installed version. SECURITY.md
describes the steps from an advisory to a release. `engine_build.py` builds a patched engine when
no wheel has the fix.
"""
