"""Send everyday requests to an assistant with a real model, and judge them by their outcome.

`requests.py` has the format of `tuning.toml`, `trial.py` runs requests on a temporary node, and
`judge.py` compares what the node then stores with what was asked for. `make bench-models` runs
them all. `command.py` is `models test --assistant`, which runs a few with the owner's model on a
node from `route_copy.py`.
"""
