"""The mesh node and its Python client.

Start with `node.py` to see how a node runs, or `client/` to control one from a program.
"""

from akshi_mesh.installation.distributions import refuse_mixed_versions
from akshi_mesh.installation.shadowing import avoid_shadows

refuse_mixed_versions()
avoid_shadows()
