"""Nodes that this node trusts, and their rights.

service.py       the nodes that are trusted
permissions.py   the rights of peers, and of the tasks that they send
effects.py       the effects of a change of trust in a running node
"""
