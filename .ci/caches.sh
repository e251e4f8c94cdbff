# What .ci/run keeps outside the checkout, for the next clone. The folder can be deleted between runs.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/akshi-tests

digest() { git hash-object --stdin | cut -c 1-16; }

python_key=$("${PYTHON:-python3}" -c 'import sys; print(sys.base_prefix, sys.version)' | digest)
mypy_cache=$cache/mypy/$({ echo "$python_key"; cat tests/locks/dev.lock; } | digest)
export HYPOTHESIS_STORAGE_DIRECTORY=$cache/hypothesis  # Unicode tables and constants, but no examples

# The tools in .venv-agents that contain no absolute path. Their key covers the recipes and pins.
portable_tools=(caddy dovecot model/model.gguf nats-newest nats-server nginx ntfy promtool)
tools_archive=$cache/tools/$(
  { uname -sm; cat /etc/os-release 2>/dev/null || true
    cat tests/tools.mk tests/howto/{small_model.py,tools.jinja} bench/gguf.py; } | digest
).tar

restore_tools() {
  [[ ! -e .venv-agents && -e $tools_archive ]] || return 0
  mkdir .venv-agents
  tar -xf "$tools_archive" -C .venv-agents || rm -rf .venv-agents "$tools_archive"
}

# A failure is harmless, because the next clone then installs the tools again.
save_tools() {
  [[ ! -e $tools_archive ]] || return 0
  local partial=$tools_archive.$$
  rm -f "$cache"/tools/*.tar
  mkdir -p "$cache/tools" && tar -cf "$partial" -C .venv-agents "${portable_tools[@]}" &&
    mv "$partial" "$tools_archive" || rm -f "$partial"
}
