"""See which agents you may ask, here and on other nodes, and what each of them does.

There is no registry: a node asks a peer over their link, and the peer names the agents that this
node may use. Begin with `service.py`.

`exchange.py` asks and answers with the messages of `messages.py`, and `survey.py` asks many nodes
side by side. `profiles.py` knows what this node's agents do; `docstring.py` reads that from Python
source without running it. Spec: docs/spec/directory.md.
"""
