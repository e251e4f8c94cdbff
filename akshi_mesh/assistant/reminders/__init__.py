"""Let an assistant set, move, cancel and undo schedules. Start with `port.py`."""
