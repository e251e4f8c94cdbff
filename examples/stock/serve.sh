#!/bin/sh
# Usage: sh serve.sh HOME NODE_URL PORT
set -eu
umask 077
[ -s "$1.token" ] || akshi-node client add app --home "$1" \
    --allow journal-write:items --allow journal-write:prices > "$1.token"
export AKSHI_CLIENT_TOKEN="$(cat "$1.token")" NODE_URL="$2"
exec python3 -m uvicorn app:app --port "$3" --no-access-log
