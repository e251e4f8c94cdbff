"""An OpenAI client and a price for tests of borrowed models."""

from tests.akshi_mesh.gateways.served_models import Served
from tests.promises import world

PAID = ("--allow", "inference:paid", "--budget", "0.03USD/day")  # enough for two prompts


def client_of(mesh, node):
    client = Served(node, None, mesh.stack).client("app", "inference:*", spend="9USD/day")
    return client.with_options(max_retries=0, timeout=world.WAIT_S)
