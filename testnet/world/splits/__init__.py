"""A simulation in which nodes disagree about who may write. Start with `SplitWorld` in `world.py`.

A *split* is a lasting difference between the entries that two linked nodes show.

    layout.py    draws the links and the permissions
    node.py      adds the real trust store, `PeerPolicy` and `Revocations` to each process
    causes.py    writes, erases, removes writers and steals keys, while the faults last
    owners.py    then runs the commands that the nodes print
    oracle.py    compares the nodes' reports with their databases
"""
