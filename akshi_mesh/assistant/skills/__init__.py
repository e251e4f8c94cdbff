"""Agent Skills: folders with a `SKILL.md` that the owner gives to an agent as instructions.

`folder.py` finds and reads skills, and `store.py` keeps the pinned copies that an assistant reads.
Start with `changes.py`, which adds them to an agent for `command.py` and the dashboard.
"""
