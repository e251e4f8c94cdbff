"""Compatibility with programs, homes and peers of earlier releases.

Start with `kept_defaults.py`, which preserves the defaults that an agent was added with.
`aliases.py` keeps old route and argument names working, `reason_texts.py` parses the reasons that
older nodes send as plain text, and `shadowing.py` lets our top-level packages coexist with other
packages of the same name. docs/reference/compatibility.md states what is promised.
"""
