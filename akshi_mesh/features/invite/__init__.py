"""Invite another node with one line.

Both nodes then trust each other, without an exchange of DIDs.

invitation.py   the line itself, as it is written and read
"""
