"""Keep the indexes of `documents` agents up to date in the background.

The agent itself is in `sandbox/builtin/documents`. Whenever its directories change, `service.py`
sends it indexing tasks until everything has been read.
"""
