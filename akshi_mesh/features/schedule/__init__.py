"""Send tasks to agents on a schedule, or when a journal gets new entries.

Start with `service.py`. `times.py` computes when a rule such as `every = "15m"` is due.
"""
