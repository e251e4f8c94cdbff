"""Simulate tasks that clean up after a cancellation or an expiry, and that pause on a bug.

The task engine's part is real. `attempt.py` plays the sandbox and the SDK, whose real decisions the
walk of Steps.tla covers. Start reading at `world.py`.
"""
