# What .ci/run keeps outside the checkout, for the next clone. The folder can be deleted between runs.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/akshi-tests

digest() { git hash-object --stdin | cut -c 1-16; }

python_key=$("${PYTHON:-python3}" -c 'import sys; print(sys.base_prefix, sys.version)' | digest)
mypy_cache=$cache/mypy/$({ echo "$python_key"; cat tests/locks/dev.lock; } | digest)
export HYPOTHESIS_STORAGE_DIRECTORY=$cache/hypothesis  # Unicode tables and constants, but no examples

# Each key covers the recipes and pins of what it names.
key_of() { { echo "$python_key"; uname -sm; cat /etc/os-release 2>/dev/null || true; cat "$@"; } | digest; }
dev_archive=$cache/dev/$(key_of requirements.lock tests/locks/dev.lock).tar
tools_archive=$cache/tools/$(
  key_of tests/tools.mk tests/locks/{agents,a2a-0.3}.lock sandbox/sdk/templates/js/package-lock.json \
    $(git ls-files tests/akshi_mesh/gateways/js) tests/akshi_mesh/features/mcp/official.py \
    tests/howto/{small_model.py,tools.jinja} bench/gguf.py
).tar
bytecode_archive=$cache/bytecode/$python_key.tar

# `save ARCHIVE TAR_ARGUMENT…` replaces the archives in that folder. A failure only costs time later.
save() {
  local partial=$1.$$
  mkdir -p "${1%/*}" && tar -cf "$partial" "${@:2}" && rm -f "${1%/*}"/*.tar &&
    mv "$partial" "$1" || rm -f "$partial"
}

save_environment() {
  [[ ! -e $1 ]] || return 0
  echo "$PWD" >"$2/.checkout"
  save "$1" --exclude model/llama "$2"  # conda writes the path of an environment into its programs
}

# Unpacks a virtual environment, and replaces the path of the earlier checkout in its scripts.
restore_environment() {
  [[ ! -e $2 && -e $1 ]] || return 1
  tar -xf "$1" || { rm -rf "$1" "$2"; return 1; }
  local earlier script text
  earlier=$(<"$2/.checkout")
  while IFS= read -r script; do
    text=$(<"$script")
    printf '%s\n' "${text//"$earlier/$2"/"$PWD/$2"}" >"$script"
  done < <(grep -rlsIF "$earlier/$2" "$2"/bin "$2"/*/bin)
}

# `make dev` still checks the pins, and installs this checkout.
restore_dev() { ! restore_environment "$dev_archive" .venv || rm -f .venv/.runtime; }

# A jailed program cannot save bytecode, so it would compile its libraries at every start.
# Some packages contain files that do not compile.
save_dev() {
  [[ -e $dev_archive ]] || .venv/bin/python -m compileall -qq -j 0 .venv/lib >/dev/null 2>&1 || true
  save_environment "$dev_archive" .venv
}

# make compares the stamps with the pins, which are new in a new clone.
restore_tools() {
  ! restore_environment "$tools_archive" .venv-agents ||
    touch .venv-agents/.agents .venv-agents/{clients,mcp-servers,a2a-0.3}/.installed
}

save_tools() { save_environment "$tools_archive" .venv-agents; }

# pytest checks the bytecode of a test file against the hash of its source.
restore_bytecode() { [[ ! -e $bytecode_archive ]] || tar -xf "$bytecode_archive" || true; }

save_bytecode() {
  find tests -name '*-pytest-*.pyc' | while IFS= read -r file; do
    source=${file/__pycache__\//}
    [[ ! -e ${source%%.*}.py ]] || echo "$file"
  done | save "$bytecode_archive" -T -
}
