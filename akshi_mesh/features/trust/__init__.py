"""Choose which nodes to trust, and what they may do.

A node is trusted through an entry in the trust file, a signed grant, or a fleet membership. Start
with `manager.py`, which combines the three.

    trust_file.py    saves changes to the trust file, and announces them
    service.py       adds, changes and removes trust
    peer_policy.py   decides which peers may send tasks and share journals
    permissions.py   decides what an agent may do for a peer's task
    members.py       stored fleet memberships and revocation lists
    self_tags.py     the pools that this node joined for its own tasks
    fleet_links.py   exchanges those with other nodes
    effects.py       applies trust changes to a running node's links, tasks and journals
"""
