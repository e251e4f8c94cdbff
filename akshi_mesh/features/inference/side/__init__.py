"""The helper process in which pydantic-ai encodes requests and decodes responses.

Start with `main.py`. The process has no API keys or network access, and imports nothing else from
the node. It communicates only through the messages in `frames.py`.
"""
