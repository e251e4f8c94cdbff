"""Approve or deny what agents ask for.

local.py    the questions of this node's agents
remote.py   sends them to operators on other nodes, and receives the questions of other nodes
operators.py  who may answer; devices.py lets the owner's own devices allow always
wording.py  a request in words, for the terminal, the browser and notifications
lines.py    these words as lines of a terminal
"""
