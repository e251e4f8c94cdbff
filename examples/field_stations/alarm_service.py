"""A web service that prints the alarms that it receives. It stands in for your pager."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer

ADDRESS = "127.0.0.1:8750"


class AlarmHandler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        for station, level_m in json.loads(body):
            print(f"ALARM: the water at {station} is {level_m} m high", flush=True)
        self.send_response_only(204)
        self.end_headers()


if __name__ == "__main__":
    host, port = ADDRESS.split(":")
    HTTPServer((host, int(port)), AlarmHandler).serve_forever()
