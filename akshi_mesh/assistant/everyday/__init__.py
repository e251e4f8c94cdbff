"""Send everyday requests to an assistant with a real model, and judge them by their outcome.

Start with `trial.py`. `make bench-models` runs all the requests, and `models test --assistant` runs
the short ones with the owner's model.

    trial.py       runs requests on a temporary node
    judge.py       compares what the node then stores with what was asked for
    requests.py    the file format of the requests
    tuning.toml    the requests
    command.py     `models test --assistant`
    route_copy.py  starts a temporary node with a copy of one of the owner's model routes
"""
