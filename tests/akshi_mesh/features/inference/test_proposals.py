"""The settings that `models add` proposes for a hosted model."""

import pytest

from akshi_mesh.features.inference.proposals import propose


async def proposed(provider, model):
    proposal = await propose(
        provider, given_url=None, name=None, model=model, settings={}, names=()
    )
    return proposal.route


@pytest.mark.parametrize(
    ("provider", "model"),
    [
        ("deepseek", "deepseek-flash"),
        ("deepseek", "deepseek-v4-flash"),
        ("deepseek", "deepseek-v4-pro"),
        ("deepseek", "deepseek-reasoner"),
        ("gemini", "gemini-flash-latest"),
        ("xai", "grok-latest"),
        ("xai", "grok-code-fast-1"),
        ("openrouter", "deepseek/deepseek-r1-0528"),
        ("openrouter", "deepseek/deepseek-v4.1-flash"),
        ("openrouter", "openai/gpt-oss-120b"),
        ("openrouter", "~openai/gpt-mini-latest"),
        ("openrouter", "~anthropic/claude-opus-latest"),
        ("openrouter", "moonshotai/kimi-k2-thinking"),
        ("openrouter", "moonshotai/kimi-k3"),
        ("openrouter", "z-ai/glm-4.7"),
        ("https://models.example/v1", "deepseek-ai/DeepSeek-V4-Pro"),
    ],
)
async def test_reasoning_model_gets_more_tokens(provider, model):
    route = await proposed(provider, model)
    assert (route.get("max_tokens"), route.get("silence_secs")) == (16_384, None)


@pytest.mark.parametrize(
    ("provider", "model"),
    [
        ("deepseek", "deepseek-chat"),
        ("openai", "gpt-chat-latest"),
        ("openai", "chatgpt-4o-latest"),
        ("anthropic", "claude-3-5-haiku-latest"),
        ("gemini", "gemini-1.5-flash-latest"),
        ("openrouter", "moonshotai/kimi-k2-0905"),
        ("openrouter", "z-ai/glm-4-32b"),
    ],
)
async def test_other_model_keeps_the_default_limits(provider, model):
    assert not (await proposed(provider, model)).keys() & {"max_tokens", "silence_secs"}
