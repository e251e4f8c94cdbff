"""Export task traces to an OpenTelemetry collector.

`service.py` queues finished spans and sends them as OTLP/HTTP JSON.
"""
