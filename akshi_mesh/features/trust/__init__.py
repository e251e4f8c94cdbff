"""Choose which nodes to trust, and what they may do.

A node is trusted through an entry in the trust file, a signed grant, or a fleet membership. Start
with `permissions.py`, which combines the three.

    service.py       adds, changes and removes trust
    permissions.py   the permissions of peers, and of the tasks that they send
    members.py       stored fleet memberships and revocation lists
    fleet_links.py   exchanges those with other nodes
    effects.py       applies trust changes to a running node's links, tasks and journals
"""
