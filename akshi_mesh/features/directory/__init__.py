"""List the agents that you can use on this and other nodes, and what each does.

There is no registry: a node queries a peer over their link, and the peer lists the agents that this
node may use. Start with `service.py`.

`exchange.py` implements the protocol in `messages.py`, and `survey.py` queries many nodes
concurrently. `profiles.py` tracks the descriptions of local agents, which `docstring.py` can
extract from Python source without running it. Spec: docs/spec/directory.md.
"""
