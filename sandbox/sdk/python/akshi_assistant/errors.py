"""The error that tools and their implementations share."""


class NotCalled(Exception):
    """A tool call had invalid arguments. The message is returned to the model."""
