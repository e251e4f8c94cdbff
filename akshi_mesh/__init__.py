"""The mesh node and its Python client.

Start with `node.py` to see how a node runs, or `client/` to control one from a program.
"""

from akshi_mesh.compat.shadowing import avoid_shadows

avoid_shadows()
