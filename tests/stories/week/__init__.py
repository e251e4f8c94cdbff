"""A week of everyday requests to the assistant, which `bench` replays to count its approvals.

Start with `script.py`, which lists the requests. `household.py` sets up the devices, `website.py`
is their web, and `replay.py` plays the owner and the model. `recorded.py` replays a second week,
which a real model answered, on the clock of `shifted_node.py`.
"""
