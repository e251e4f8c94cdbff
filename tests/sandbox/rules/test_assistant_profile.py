"""An agent's edition is resolved into named behaviors."""

from tests.sandbox.fakes import spec


def test_own_python_agent_hides_private_facts_without_an_edition():
    assert spec(wasm_path="", source="/srv/agent.py").behaviors.hides_private_facts
    assert not spec().behaviors.hides_private_facts
