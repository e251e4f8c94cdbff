"""Send notifications when an agent needs your attention.

Start with `service.py`, which collects events and delivers them. `message.py` formats a
notification, and `tasks.py` detects questions from tasks and long tasks that finish.
"""
