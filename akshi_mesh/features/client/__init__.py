"""Let A2A clients, assistants and scripts ask agents.

Their protocols are in `gateways/`, which is loaded when the first client is added.
"""
