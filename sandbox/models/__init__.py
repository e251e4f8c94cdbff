"""The APIs of language models: as programs ask in them, and as providers answer.

    programs.py                  a program's request, in both of its forms
    openai, responses, anthropic translate it to `inference.prompt`, and the answer back
    passed_*.py                  check it for a route of the same API, and read that answer
    provider_*.py                write a prompt for a provider, and read its answer

Nothing here knows who asks, or how the bytes travel.
"""
