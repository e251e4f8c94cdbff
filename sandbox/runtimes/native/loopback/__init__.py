"""The simulated network in a native agent's jail, where the node answers every connection.

Each HTTP request becomes a host call, so it passes through the gate. Start at `endpoints.py`.

    network.py       accepts the agent's connections
    names.py         DNS: gives each hostname its own address, so the node knows the destination
    certificates.py  a private CA per agent, so that the node can terminate HTTPS
    server.py        parses HTTP requests and writes responses
    hangup.py        notices a client that gives up while its request waits for approval
    cancellations.py does the same for an MCP client, which says so in a notification
    endpoints.py     routes requests to models.py, tools.py (MCP), peers.py (A2A) or the web
    calls.py         the interface for host calls; task_calls.py makes and replays them
    fetches.py       converts web requests to host calls; downloads.py streams their bodies
    s3.py            does the same for S3 libraries; s3_retries.py sends a retried write once,
                     and s3_early_responses.py keeps pyarrow waiting for it
    tasks.py         hands tasks to the agent's process and collects the results
    task_finder.py   attributes each request to a task
    last_prompt.py   fails a coding agent's task if its last model request failed
    refused_downloads.py  records why a coding agent's package downloads were refused
    conversation.py  endpoints for questions, progress, streamed text and history
    a2a.py           runs tasks on an agent that is an A2A server, through a2a_link.py

All of this runs in the node. The code that runs inside the jail is in `../in_jail`.
"""
