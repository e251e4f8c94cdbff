"""Compatibility aliases: `akshi_mesh.features.inference.everyday` had this name in release 0.7."""
