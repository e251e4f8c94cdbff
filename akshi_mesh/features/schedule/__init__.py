"""Send tasks to agents on a schedule or on new journal entries.

Start with `service.py`. `times.py` computes when a rule such as `every = "15m"` is due.
"""
