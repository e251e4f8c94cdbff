# An image of a node. docs/howto/operation.md says how to run it.
# It has neither git nor Node.js, so it runs no coding agent.
FROM python:3.14-slim AS build
RUN python3 -m venv /opt/akshi
COPY . /src
RUN /opt/akshi/bin/pip install --no-cache-dir --no-deps --require-hashes -r /src/requirements.lock
RUN /opt/akshi/bin/pip install --no-cache-dir --no-deps --no-build-isolation /src
# The engine in wasmtime's wheel has known flaws, so build the patched one (20 CPU-minutes).
# `--build-arg ENGINE=wheel` skips that. See SECURITY.md.
ARG ENGINE=patched
COPY --from=rust:1.100-slim /usr/local/cargo /usr/local/cargo
COPY --from=rust:1.100-slim /usr/local/rustup /usr/local/rustup
RUN [ "$ENGINE" = wheel ] || { apt-get update && apt-get install -y --no-install-recommends cmake gcc libc6-dev; }
RUN [ "$ENGINE" = wheel ] || PATH=/usr/local/cargo/bin:$PATH RUSTUP_HOME=/usr/local/rustup /opt/akshi/bin/akshi-node advisories build-engine

FROM python:3.14-slim
# The base image has no bytecode and the node cannot save any, so each process would compile it again.
RUN python3 -m compileall -q -x site-packages "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/akshi /opt/akshi
RUN useradd --uid 10001 --home-dir /data --no-create-home akshi && install -d -m 700 -o akshi /data /environments
RUN ln -s environments /.data-environments
ENV PATH=/opt/akshi/bin:/usr/local/bin:/usr/bin:/bin AKSHI_HOME_DIR=/data
USER akshi
WORKDIR /data
VOLUME /data /environments
EXPOSE 4820
HEALTHCHECK --start-period=60s CMD akshi-node status
ENTRYPOINT ["akshi-node"]
CMD ["run", "--listen", "0.0.0.0:4820"]
