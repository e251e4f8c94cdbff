"""Sans-I/O translation between language model APIs. Start with `programs.py`.

    programs.py                    a client's request, in translated and passthrough form
    openai, responses, anthropic   translate a client's request to `inference.prompt`, and back
    passed_*.py                    passthrough, for a provider with the same API as the client
    provider_*.py                  encode a prompt for a provider, and decode its response

Nothing here knows about callers' identities or about transport.
"""
