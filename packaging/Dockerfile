# docker build -f packaging/Dockerfile --build-arg KVSTORE_COMMIT=$(git rev-parse --short=8 HEAD) -t kvstore .
# export KVSTORE_TOKEN=$(openssl rand -hex 32)
# docker run -p 127.0.0.1:8000:8000 -e KVSTORE_TOKEN -v kvstore-data:/var/lib/kvstore kvstore
# To serve the Redis protocol too, add: -p 127.0.0.1:6379:6379 -e KVSTORE_REDIS_LISTEN=6379

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
ARG KVSTORE_COMMIT
# The cache mounts keep what was compiled, RocksDB too, for the next build.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/root/.cache \
    --mount=type=cache,target=/target \
    scripts/install-deps.sh container && make deps \
    && cargo build --profile dist --locked -p kvstore --target-dir /target \
    && install -D -m 0755 /target/dist/kvstore /out/kvstore \
    && python3 -B scripts/release/notices.py >/out/THIRD-PARTY-NOTICES

FROM debian:bookworm-slim
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends libstdc++6 ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --system --gid 10001 kvstore \
    && useradd --system --uid 10001 --gid kvstore --home-dir /var/lib/kvstore --shell /usr/sbin/nologin kvstore \
    && install -d -o kvstore -g kvstore -m 0700 /var/lib/kvstore
COPY --from=build /out/kvstore /usr/local/bin/kvstore
COPY --from=build /src/LICENSE /out/THIRD-PARTY-NOTICES /usr/share/doc/kvstore/
USER kvstore
WORKDIR /var/lib/kvstore
VOLUME /var/lib/kvstore
# Port 6379 serves the Redis protocol, but only if you set KVSTORE_REDIS_LISTEN=6379.
EXPOSE 8000 6379
# Off loopback the server wants a token: give KVSTORE_TOKEN, or say --insecure-no-auth where the network is yours.
ENV KVSTORE_LISTEN=0.0.0.0:8000 KVSTORE_DATA_DIR=/var/lib/kvstore
# The server drains for up to 10 s; give it longer: docker stop --time 20.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 \
    CMD ["kvstore", "health"]
ENTRYPOINT ["kvstore"]
CMD ["serve"]
