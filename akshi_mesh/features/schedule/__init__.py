"""Set reminders, and send tasks to agents on a schedule.

Start with `service.py`, which polls two schedulers: `configured.py` for runtime.toml, and
`stored.py` for reminders, one-time tasks, and what agents create. Both use
`due.py` for due times, `clock.py` for a clock that may be wrong, and `runs.py` to start tasks and
deliver their results. `repeats.py` and `moments.py` parse times in English. `features/consumers`
runs the schedules that give an agent each entry of a journal.
"""
