"""The interfaces through which a feature uses the node and other features.

Start with `node_context.py`: a feature's `build` function receives a `NodeContext`. When a command
works on the files of a node that is not running, the feature receives a `StoppedNode` instead.
Features must not import each other's internals, so they call each other's operations with
`node.call`. `providers` has the lookups that cannot wait.
"""
