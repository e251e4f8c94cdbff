"""Keep the runner's processes warm, and assign tasks to them. Start with `pool.py`."""
