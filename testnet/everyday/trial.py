"""Compatibility alias for a module that moved after release 0.7."""

from akshi_mesh.features.inference.everyday.trial import *  # noqa: F403
