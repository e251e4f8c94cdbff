"""A node of the mesh, and its client. Begin with `node.py` or `client.py`."""

from akshi_mesh.compat.shadowing import avoid_shadows

avoid_shadows()
