"""A simulation of `keep` under outages, full disks and wrong clocks. Start with `world.py`.

world.py     links stations to a base, and schedules their readings and full disks
node.py      adds the real `JournalTrimmer` and a disk that can be full to each process
oracle.py    checks each removal, and each "up to date", against the databases
"""
