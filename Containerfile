# An image of a node. docs/howto/service.md says how to run it.
# It has neither git nor Node.js, so it runs no coding agent.
FROM debian:12-slim AS build
RUN apt-get update && apt-get install -y --no-install-recommends python3-venv
RUN python3 -m venv /opt/akshi
COPY . /src
RUN /opt/akshi/bin/pip install --no-cache-dir --no-deps --require-hashes -r /src/requirements.lock
RUN /opt/akshi/bin/pip install --no-cache-dir --no-deps --no-build-isolation /src

FROM debian:12-slim
RUN apt-get update && apt-get install -y --no-install-recommends python3 ca-certificates && rm -rf /var/lib/apt/lists/*
COPY --from=build /opt/akshi /opt/akshi
RUN useradd --uid 10001 --home-dir /data --no-create-home akshi && install -d -m 700 -o akshi /data /environments
RUN ln -s environments /.data-environments
ENV PATH=/opt/akshi/bin:/usr/bin:/bin AKSHI_HOME_DIR=/data
USER akshi
WORKDIR /data
VOLUME /data /environments
EXPOSE 4820
HEALTHCHECK --start-period=60s CMD akshi-node status
ENTRYPOINT ["akshi-node"]
CMD ["run", "--listen", "0.0.0.0:4820"]
