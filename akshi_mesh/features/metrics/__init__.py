"""Export node metrics for Prometheus and Grafana.

`service.py` converts the node's status to the Prometheus text format, and `operations.py` serves
it.
"""
