"""The public operations of `akshi_mesh.assistant.memory`."""
