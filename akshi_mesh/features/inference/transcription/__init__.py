"""Turn speech into text with an OpenAI-compatible `/audio/transcriptions` endpoint.

The transcription route is not one of the router's models, so no prompt, agent, client or peer can
reach it. Only the node calls it, through `node.inference.transcriber`. Start with `transcriber.py`.

    transcriber.py  reserves the cost of a recording, and settles it
    duration.py     the longest time that a recording can last
    request.py      one request to the server, and its response
    editor.py       lists, adds and removes the route
    probe.py        tests a server with the recording `sample.ogg`
    dialog.py       `models add --transcription`
"""
