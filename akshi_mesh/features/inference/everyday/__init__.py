"""Send everyday requests to an assistant with a real model, and judge them by their outcome.

`requests.py` reads `tuning.toml`, `trial.py` runs the requests, and `judge.py` checks what the node
then stores. `command.py` is `models test --assistant`, which runs a few requests on a temporary
node from `route_copy.py`. `make bench-models` runs all of them.
"""
