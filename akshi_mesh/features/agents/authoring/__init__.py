"""An import path that users' projects rely on. The code is in `akshi_mesh/authoring`."""
