"""The same workloads implemented with Akshi and with other SDKs. Start with `contest.py`.

Each `with_*` module is one contestant. Those for other SDKs run in their own virtual environments,
so they can import only `orders`, `web` and `model` from this project.
"""
