"""Load, validate and edit runtime.toml, the node's configuration. Start with `load.py`.

Each section is a dataclass that `section.py` populates and validates, so adding a setting means
adding a field. All problems in a file are reported together, with line numbers. `edit.py` modifies
the file while preserving its formatting.
"""
