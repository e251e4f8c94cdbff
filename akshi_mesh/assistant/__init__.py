"""The node's side of the built-in assistant and its chats. A node also runs without this package.

`memory`, `documents`, `chat` and `channels` are features, whose public operations are in
`akshi_mesh.features`. `setup` and `skills` extend the `agents` feature, `reminders` extends
`schedule`, and `everyday` extends `inference`. These parts may import each other.
"""
