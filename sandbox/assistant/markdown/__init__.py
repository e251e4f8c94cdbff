"""Compute edits to Markdown notes. Start with `note_edits.py`."""
