"""Start the node at boot, as a systemd service.

This feature has only commands, in `commands/service/`.
"""
