"""Add, list and test the language models that agents can ask.

router.py        sends a prompt to its route, repeats what is safe, and books the answer
exchange.py      one request to a provider, and its answer
side_process.py  runs `side/`, where pydantic-ai speaks the dialects of the large providers
providers.py     the providers that the node knows by name
clients.py       prompts of programs with a token, under the rules for agents
traits.py        the context window of a model, and whether it takes pictures
trials.py        the owner's test prompts
proposals.py     a route for the name of a provider, with its prices
ollama.py        finds the models that a local Ollama passes on to its service
adding.py        writes and removes routes
questions.py     what `models add` asks at a terminal

The formats of providers are in `sandbox/models/provider_*.py`.
"""
