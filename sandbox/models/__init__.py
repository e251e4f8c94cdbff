"""The protocols in which programs ask models, translated to `inference.prompt` and back.

Nothing here knows who asks, or how the bytes travel. Programs with a token ask over a socket of the
node, and a native agent could ask from its jail.
"""
