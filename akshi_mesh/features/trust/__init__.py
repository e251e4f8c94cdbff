"""Choose the nodes that this node trusts, and their rights.

service.py       the nodes that are trusted
permissions.py   the rights of peers, and of the tasks that they send
members.py       the memberships and revocations of fleets that this node keeps
fleet_links.py   how these reach other nodes
effects.py       the effects of a change of trust in a running node
"""
