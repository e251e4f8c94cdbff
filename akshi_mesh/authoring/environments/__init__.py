"""The locks and virtual environments of tier 2 agents. Start reading at `lock.py`."""
