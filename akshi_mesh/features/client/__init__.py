"""Manage API tokens for this node's agents and models.

Start with `service.py`. The protocols are implemented in `gateways/`, which is only imported once
there is a client.
"""
