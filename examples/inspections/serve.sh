#!/bin/sh
# Usage: sh serve.sh HOME NODE_URL PORT
set -eu
umask 077
[ -s "$1.token" ] || akshi-node client add app --allow journal-write:orders --home "$1" > "$1.token"
export AKSHI_CLIENT_TOKEN="$(cat "$1.token")" NODE_URL="$2"
# Without the timeout, the event stream of an open page would keep the server from stopping.
exec python3 -m uvicorn app:app --port "$3" --no-access-log --timeout-graceful-shutdown 1
