"""Add, list and test the language models that agents use.

A configured model is called a route. Start with `router.py`.

    router.py        sends a prompt to its route, and records the cost
    retries.py       retries a prompt when that is safe
    failures.py      explains a failed request to the owner and to the agent
    exchange.py      one request to a provider, and its response
    side_process.py  runs `side/`, a helper process in which pydantic-ai handles provider APIs
    providers.py     the providers that the node knows by name
    clients.py       prompts from API clients, under the same rules as for agents
    remote/          uses a peer's models
    followed/        follows a peer's whole list of models
    transcription/   turns speech into text, with a route of its own
    lender.py        shares this node's models with peers
    traits.py        a model's context window and image support
    trials.py        the owner's test prompts
    proposals.py     suggests a route and prices for a provider
    ollama.py        detects models that a local Ollama forwards to the cloud
    adding.py        adds and removes routes
    questions.py     the interactive prompts of `models add`

The providers' wire formats are in `sandbox/models/provider_*.py`.
"""
