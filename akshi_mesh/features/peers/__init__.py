"""List peers, and accept or ignore unknown nodes.

Start with `service.py`, which records connection attempts by untrusted nodes. `brokers.py` applies
the configured brokers, and `demand.py` connects to peers that have pending tasks. `ping.py` tries
one link, and `metered.py` applies `[mesh] metered`.
"""
