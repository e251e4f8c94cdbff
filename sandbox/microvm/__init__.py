"""Tier 3: runs a native program in a microVM, which looks like a tier 2 program to the node.

    node ◀─ pipes, loopback ─▶ host.py ◀─ relay.py ─▶ guest.py ◀─ pipes, loopback ─▶ program
                               │            └─ QEMU, with the kernel of image.py ─── in a jail ┘│
                               └───────────────────── the tier 2 jail ──────────────────────────┘

Start with `host.py`. The VM's channel is parsed there, inside the jail, and never in the node.
These modules start up for every VM, so they avoid slow imports such as trio. The node's side is
`sandbox.runtimes.native.microvm`.
"""
