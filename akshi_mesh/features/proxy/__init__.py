"""Send outgoing HTTP requests through a proxy.

`config.py` defines the [proxy] section, and `service.py` applies it to the node's HTTP client.
"""
