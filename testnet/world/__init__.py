"""A deterministic discrete-event simulation of a mesh. Start with `World` in `world.py`.

    Faults ─▶ World ─▶ Agenda       all randomness comes from one random.Random(seed)
                │
                ├─ Site ─▶ Disk     a machine's durable state: key, trust, clock, database
                │    └─ Process     its volatile state: engines, links, task attempts
                ├─ Network          dials, links and messages in flight
                └─ Oracle           checks invariants against the stored data

Tasks, journals, `sync.engine`, SQLite, envelopes, signatures, `ReconnectPolicy`, the gate and the
host call adapters are the real code. Sockets, handshakes, disks and clocks are simulated, and
agents are replaced by scripts of host calls.
"""
