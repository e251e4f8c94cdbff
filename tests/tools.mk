# Installs the external programs that tests need. The Makefile includes this file. Without a program,
# the tests that need it are skipped, or fail if AKSHI_TOOLCHAINS is set.
AGENTS := .venv-agents/.agents
JS_TEMPLATE := sandbox/sdk/templates/js
CLIENTS_JS := tests/akshi_mesh/gateways/js
CLIENTS := .venv-agents/clients/.installed
MCP_SERVERS := .venv-agents/mcp-servers/.installed
A2A_0_3 := .venv-agents/a2a-0.3/.installed
TLC := .venv-agents/tlc/.installed
VERIFY_JS := .venv-agents/verify/.installed
PROMTOOL := .venv-agents/promtool
CADDY := .venv-agents/caddy
NTFY := .venv-agents/ntfy
DOVECOT := .venv-agents/dovecot/usr/sbin/dovecot
NATS_OLDEST := .venv-agents/nats-server
NATS_NEWEST := .venv-agents/nats-newest/nats-server
# The version inside the iroh wheel; tests/testnet/real_relay.py checks that they match.
IROH_VERSION := 1.4.1
IROH_RELAY := .venv-agents/iroh-relay-$(IROH_VERSION)/bin/iroh-relay
FRAMEWORKS := .venv-frameworks/.installed
STRANDS := .venv-frameworks/strands/.installed
WHISPER := .venv-whisper/.whisper.cpp
HYPERCORE := .venv-peers/hypercore/.installed
# Ample for a slow mirror. The client of Hugging Face overflows on a timeout above 24 days.
export HF_HUB_ETAG_TIMEOUT := 3600
# Updates the package lists, unless another target has done so within the last hour.
APT_UPDATE := { find build/.apt-updated -mmin -60 2>/dev/null | grep -q . || \
	{ apt-get update -qq && mkdir -p build && touch build/.apt-updated; }; }

.PHONY: tools agents rust nodejs java browser clients mcp-servers a2a-0.3 promtool nats-server caddy ntfy dovecot nftables tesseract ripgrep searx model

##@ Test tools

# These run one at a time, because apt holds a lock.
tools: ## install the compilers, browser, servers and model that the tests use
	$(MAKE) --no-print-directory -j1 agents browser clients mcp-servers a2a-0.3 promtool nats-server caddy ntfy dovecot nftables tesseract ripgrep searx web-servers postgres seaweedfs java model

agents: $(AGENTS) rust ## rebuild the example agents, and check that they are unchanged
	.venv-agents/bin/python -m examples.build --check

$(AGENTS): tests/locks/agents.lock $(JS_TEMPLATE)/package-lock.json | nodejs
	$(PYTHON) -m venv .venv-agents
	.venv-agents/bin/python -m pip install -q --disable-pip-version-check --no-deps --require-hashes -r tests/locks/agents.lock
	mkdir -p .venv-agents/js
	cp $(JS_TEMPLATE)/package.json $(JS_TEMPLATE)/package-lock.json .venv-agents/js/
	npm --prefix .venv-agents/js ci --silent --no-audit --no-fund
	touch $@

# Adds the WASI standard library to rustup's default toolchain, which must be 1.100 or later.
rust:
	@test -d "$$(rustc --print target-libdir --target wasm32-wasip1 2>/dev/null)" || \
	if command -v rustup >/dev/null; then \
		rustup target add wasm32-wasip1; \
	else \
		echo "Rust agents need Rust 1.100 or later: install it from https://rustup.rs"; \
		test -z "$$AKSHI_TOOLCHAINS"; \
	fi

nodejs:
	@node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2>/dev/null || \
	{ echo "the tests need Node.js 26 or later: install it from https://nodejs.org"; exit 1; }

# For the dashboard's browser tests.
browser:
	@command -v chromium-headless-shell >/dev/null || $(call from_debian,chromium-headless-shell fonts-liberation,dashboard tests)

# For MCP's conformance suite, and the tests with the A2A JavaScript SDK.
clients: $(CLIENTS)

$(CLIENTS): $(wildcard $(CLIENTS_JS)/*) | nodejs
	mkdir -p .venv-agents/clients
	cp $(CLIENTS_JS)/* .venv-agents/clients/
	npm --prefix .venv-agents/clients ci --silent --no-audit --no-fund
	touch $@

# For the tests with the official filesystem, memory and git MCP servers.
mcp-servers: $(MCP_SERVERS)

$(MCP_SERVERS): tests/akshi_mesh/features/mcp/official.py | $(DEV) nodejs
	$(BIN)/python -m tests.akshi_mesh.features.mcp.official
	touch $@

# For the tests with version 0.3 of the A2A SDK. `.venv` has version 1.
a2a-0.3: $(A2A_0_3)

$(A2A_0_3): tests/locks/a2a-0.3.lock | $(DEV)
	$(PYTHON) -m venv --clear --without-pip $(@D)
	$(BIN)/uv pip sync -q --python $(@D) --link-mode copy --require-hashes $<
	touch $@

# Validates the metrics. Only the program is extracted, because the package would start a service.
promtool: $(PROMTOOL)

$(PROMTOOL):
	mkdir -p $(@D)/prometheus
	$(APT_UPDATE) && cd $(@D)/prometheus && apt-get download -qq prometheus
	dpkg-deb --extract $(@D)/prometheus/*.deb $(@D)/prometheus
	cp $(@D)/prometheus/usr/bin/promtool $@
	rm -r $(@D)/prometheus

# For the broker tests. Only the program is extracted, because the package would start a service.
# The tests use Debian's newest version, and one story uses 2.9.10.
nats-server: $(NATS_OLDEST) $(NATS_NEWEST)

$(NATS_OLDEST): SUITE := bookworm
$(NATS_NEWEST): SUITE := unstable

# apt reads that suite from this machine's mirror, with separate package lists, and verifies it.
$(NATS_OLDEST) $(NATS_NEWEST): APT = apt-get -qq -o Dir::Etc::SourceList="$$PWD/sources.list" -o Dir::Etc::SourceParts=- \
	-o Dir::State::Lists="$$PWD/lists" -o Dir::State::Status=/dev/null -o Dir::Cache="$$PWD" -o Acquire::Languages=none
$(NATS_OLDEST) $(NATS_NEWEST):
	rm -rf $@.package && mkdir -p $@.package/lists/partial
	$(APT_UPDATE)
	mirror=$$(apt-get indextargets --format '$$(REPO_URI)' 'Label: Debian' | head -n 1) && \
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $${mirror:?apt has no source of Debian} $(SUITE) main" > $@.package/sources.list
	cd $@.package && $(APT) update && $(APT) download nats-server
	dpkg-deb --extract $@.package/*.deb $@.package
	cp $@.package/usr/sbin/nats-server $@
	rm -r $@.package

# For the phone tests. Only the programs are extracted, as above.
caddy: $(CADDY)
ntfy: $(NTFY)

$(CADDY):
	mkdir -p $@.package
	$(APT_UPDATE) && cd $@.package && apt-get download -qq caddy
	dpkg-deb --extract $@.package/*.deb $@.package
	cp $@.package/usr/bin/caddy $@
	rm -r $@.package

# Debian 12 has no ntfy package.
$(NTFY):
	rm -rf $@.package && mkdir -p $@.package
	@if ($(APT_UPDATE) && cd $@.package && apt-get download -qq ntfy) 2>/dev/null; then \
		dpkg-deb --extract $@.package/*.deb $@.package && cp $@.package/usr/bin/ntfy $@; \
	elif conda=$$(command -v micromamba || command -v conda); then \
		"$$conda" create -q -y -p "$(CURDIR)/$@.package/conda" --override-channels -c conda-forge ntfy && \
		cp $@.package/conda/bin/ntfy $@; \
	else \
		echo "the phone tests need ntfy: install micromamba, or copy the program to $@"; \
	fi
	rm -r $@.package
	@test -x $@ -o -z "$$AKSHI_TOOLCHAINS"

# For the Delta Chat story. The packages are only extracted, because they would start a service.
dovecot: $(DOVECOT)

$(DOVECOT):
	rm -rf .venv-agents/dovecot && mkdir -p .venv-agents/dovecot
	$(APT_UPDATE) && cd .venv-agents/dovecot && apt-get download -qq dovecot-core dovecot-imapd
	cd .venv-agents/dovecot && for package in *.deb; do dpkg-deb --extract $$package . && rm $$package; done
	touch $@

# Only `make test-nat` needs the relay. Building it takes a current Rust toolchain and six CPU-minutes.
.PHONY: iroh-relay
iroh-relay: $(IROH_RELAY)

$(IROH_RELAY):
	CARGO_PROFILE_DEV_DEBUG=0 cargo install iroh-relay --version $(IROH_VERSION) --locked --features server --debug --root $(dir $(@D))

# For the routers in the NAT tests.
nftables:
	@command -v nft >/dev/null || $(call from_debian,nftables,tests behind NAT)

# For the OCR tests.
tesseract:
	@command -v tesseract >/dev/null || $(call from_debian,tesseract-ocr,OCR tests)

.PHONY: libreoffice
libreoffice:
	@command -v soffice >/dev/null || $(call from_debian,libreoffice-calc,spreadsheet tests)

# For the tests of agents that use a database. The package also creates a cluster, which is unused.
.PHONY: postgres
postgres:
	@ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || $(call from_debian,postgresql,database tests)

# For the tests behind a pooler. The packages are only extracted, because one would start a service.
.PHONY: pgbouncer
PGBOUNCER := .venv-agents/pgbouncer/usr/sbin/pgbouncer
pgbouncer: $(PGBOUNCER)

$(PGBOUNCER):
	rm -rf .venv-agents/pgbouncer && mkdir -p .venv-agents/pgbouncer
	$(APT_UPDATE) && cd .venv-agents/pgbouncer && apt-get download -qq pgbouncer \
		$$(apt-cache depends pgbouncer | awk '/Depends: lib(c-?ares|event)/ {print $$2}')
	cd .venv-agents/pgbouncer && for package in *.deb; do dpkg-deb --extract $$package . && rm $$package; done
	touch $@

# For the tests of agents that use S3. Debian has no S3 server that verifies signatures.
.PHONY: seaweedfs
WEED := .venv-agents/weed
seaweedfs: $(WEED)

$(WEED):
	rm -rf $@.package && mkdir -p $@.package
	@if conda=$$(command -v micromamba || command -v conda); then \
		"$$conda" create -q -y -p "$(CURDIR)/$@.package/conda" --override-channels -c conda-forge seaweedfs=4.18 && \
		cp $@.package/conda/bin/weed $@; \
	else \
		echo "the S3 tests need SeaweedFS: install micromamba, or copy the program to $@"; \
	fi
	rm -r $@.package
	@test -x $@ -o -z "$$AKSHI_TOOLCHAINS"

# The second server of the S3 comparison.
.PHONY: minio
MINIO := .venv-agents/minio
minio: $(MINIO)

$(MINIO):
	rm -rf $@.package && mkdir -p $@.package
	micromamba create -q -y -p "$(CURDIR)/$@.package/conda" --override-channels -c conda-forge minio-server
	cp $@.package/conda/bin/minio $@
	rm -r $@.package

# For the web research tests. The package starts no server.
searx:
	@command -v searx-run >/dev/null || $(call from_debian,searx,web research tests)

# opencode needs this to search, and the node reports it as not ready otherwise.
ripgrep:
	@test -x /usr/bin/rg -o -x /usr/local/bin/rg || $(call from_debian,ripgrep,opencode tests)

# For the test with a real language model. It takes 950 MB, mostly for the model server.
model: $(DEV)
	$(BIN)/python -m tests.howto.small_model

# For the voice note test. PyTorch comes from conda-forge, because PyPI's build includes CUDA.
.PHONY: whisper
whisper: $(WHISPER)
	@command -v espeak-ng >/dev/null && command -v opusenc >/dev/null || $(call from_debian,espeak-ng opus-tools,voice note tests)

$(WHISPER): | $(DEV)
	rm -rf $(@D)
	micromamba create -y -q -p $(CURDIR)/$(@D) -c conda-forge whisper.cpp=1.8.3 ffmpeg
	$(BIN)/uv tool run --from huggingface-hub==2.8.0 hf download --quiet openai/whisper-tiny --include '*.json' --include model.safetensors --local-dir $(@D)/tiny
	$(BIN)/python -m tests.whisper_model $(@D)/tiny $(@D)/ggml-tiny.bin
	touch $@

# The baseline for journals in `python -m bench --peers`.
.PHONY: hypercore
hypercore: $(HYPERCORE)

$(HYPERCORE): bench/peers/hypercore/package-lock.json | nodejs
	rm -rf $(@D) && mkdir -p $(@D)
	cp bench/peers/hypercore/package.json $< $(@D)
	cd $(@D) && npm ci --silent --no-audit --no-fund --ignore-scripts
	touch $@

.PHONY: tool-chains
test-recipes: tool-chains
test-nightly: tools  # otherwise the stories with coding agents, MCP servers and ntfy are skipped

# The tests run these in the workspace jail. PostgreSQL's package also creates a cluster, which is unused.
tool-chains:
	@test -x /usr/bin/javac -a -x /usr/bin/mvn -a -x /usr/bin/cargo -a -x /usr/bin/go -a -x /usr/bin/curl -a -d /usr/lib/postgresql || \
	$(call from_debian,default-jdk-headless maven cargo golang-go gcc libc6-dev curl postgresql,toolchain tests)

java:
	@command -v java >/dev/null || $(call from_debian,default-jre-headless,the TLA+ models)

$(TLC): tests/verify/requirements.lock | $(DEV)
	$(BIN)/python -m pip install -q --disable-pip-version-check --no-deps --no-compile --require-hashes --upgrade --target $(@D) -r $<
	touch $@

$(VERIFY_JS): docs/spec/js/package-lock.json | nodejs
	mkdir -p $(@D)
	cp docs/spec/js/package.json $< $(@D)
	cd $(@D) && npm ci --silent --no-audit --no-fund --ignore-scripts
	touch $@

$(FRAMEWORKS): tests/locks/frameworks.lock | $(DEV)
	$(PYTHON) -m venv --clear --without-pip $(@D)
	$(BIN)/uv pip sync -q --python $(@D) --link-mode copy --require-hashes $<
	touch $@

$(STRANDS): tests/locks/strands.lock $(FRAMEWORKS)
	$(PYTHON) -m venv --clear --without-pip $(@D)
	$(BIN)/uv pip sync -q --python $(@D) --link-mode copy --require-hashes $<
	touch $@

define from_debian
if command -v apt-get >/dev/null && test "$$(id -u)" = 0; then \
	$(APT_UPDATE) && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(1) >/dev/null; \
else \
	echo "$(2) need: apt install $(1)"; \
fi
endef

# `make test-releases` sends conditional requests to Apache and nginx. No service is installed.
.PHONY: web-servers
NGINX := .venv-agents/nginx
web-servers: $(NGINX)
	@test -x /usr/sbin/apache2 || $(call from_debian,apache2-bin,tests of conditional requests)

$(NGINX):
	mkdir -p $@.package
	$(APT_UPDATE) && cd $@.package && apt-get download -qq nginx
	dpkg-deb --extract $@.package/*.deb $@.package
	cp $@.package/usr/sbin/nginx $@
	rm -r $@.package
