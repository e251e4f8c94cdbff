"""Record the slash commands that a channel passes to its node."""

from akshi_mesh.features.chat.operations import CommandReply


def record_commands(chat, reply=None):
    """Return the list of the commands that reach the node."""
    commands = []

    def command(_agent, name, argument, *, is_trusted, context_id):
        commands.append((name, argument, is_trusted))
        if isinstance(reply, Exception):
            raise reply
        return reply or CommandReply("Done.")

    chat.node._chat_command = command
    return commands
