"""Compatibility aliases: `akshi_mesh.assistant.everyday` had this name in release 0.7."""
