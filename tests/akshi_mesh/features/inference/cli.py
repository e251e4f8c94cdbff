"""Add models with the CLI, and script responses for the official clients."""

from contextlib import ExitStack

from tests import strict_providers as strict
from tests.akshi_mesh.gateways.served_models import Served

KEY = "sk-x7Qm2LpV9cRt4WzB8nYe"


def add(node, *words, key=KEY):
    return node.type("models", "add", *words, stdin=f"{key}\r\n".encode())


def answers_for_official_clients(node, model):
    """Run streamed tool loops over chat completions, Responses and Messages; return the texts."""
    import anthropic  # takes seconds, so only the process that runs the test imports it

    asked, tool = {"role": "user", "content": "Oslo?"}, {"name": "w", "parameters": strict.CITY}
    with ExitStack() as ending:
        client = Served(node, None, ending).client("app", f"inference:{model}", spend="9.00USD/day")
        wish = {"model": model, "tools": [{"type": "function", "function": tool}]}
        with client.chat.completions.stream(messages=[asked], **wish) as stream:
            said = stream.get_final_completion().choices[0].message
        result = {"role": "tool", "tool_call_id": said.tool_calls[0].id, "content": "sunny"}
        chat = client.chat.completions.create(messages=[asked, said, result], **wish)

        wish["tools"] = [{"type": "function", **tool}]
        with client.responses.stream(input=[asked], **wish) as stream:
            items = stream.get_final_response().output
        result = {"type": "function_call_output", "call_id": items[-1].call_id, "output": "sunny"}
        response = client.responses.create(input=[asked, *items, result], **wish)

        url = str(client.base_url).removesuffix("v1/")
        other = ending.enter_context(anthropic.Anthropic(base_url=url, api_key=client.api_key))
        wish |= {"tools": [{"name": "w", "input_schema": strict.CITY}], "max_tokens": 999}
        with other.messages.stream(messages=[asked], **wish) as stream:
            blocks = stream.get_final_message().content
        result = {"type": "tool_result", "tool_use_id": blocks[-1].id, "content": "sunny"}
        turns = [{"role": "assistant", "content": blocks}, {"role": "user", "content": [result]}]
        message = other.messages.create(messages=[asked, *turns], **wish)
    return [chat.choices[0].message.content, response.output_text, message.content[-1].text]
