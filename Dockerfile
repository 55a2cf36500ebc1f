# The Slotwise image. It follows the conventions of the official Redis image; see docs/install.md.
#
#   docker build -t slotwise .
#   docker run -d --stop-timeout 120 -p 127.0.0.1:6379:6379 -v slotwise:/data slotwise

FROM rust:1.100-slim-bookworm AS build
# The build script of glommio runs git.
RUN apt-get update && apt-get install -y --no-install-recommends git make pkg-config libssl-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /build
COPY . .
# jemalloc fixes the largest page size at build time, and arm64 kernels use up to 64 KB.
RUN if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi && cargo build --release --locked --bins
RUN tools/notices.sh >THIRD-PARTY-NOTICES

# "--build-context binaries=DIRECTORY" replaces this stage with binaries that are already built, and their notices.
FROM scratch AS binaries
COPY --from=build /build/target/release/slotwise /build/target/release/slotwise-dump /
COPY --from=build /build/THIRD-PARTY-NOTICES /

FROM debian:bookworm-slim
# One user with three names and the official image's ID, so that its volumes and "user: redis" work.
RUN set -e; for name in slotwise redis valkey; do \
        groupadd --system --non-unique --gid 999 $name; \
        useradd --system --non-unique --uid 999 --gid 999 --home-dir /data --no-create-home $name; \
    done
RUN apt-get update && apt-get install -y --no-install-recommends libssl3 redis-tools tzdata && rm -rf /var/lib/apt/lists/*
COPY --from=binaries /slotwise /slotwise-dump /usr/local/bin/
COPY --from=binaries /THIRD-PARTY-NOTICES /usr/share/doc/slotwise/
COPY LICENSE /usr/share/doc/slotwise/
COPY deploy/docker/docker-entrypoint.sh deploy/docker/scheduled-backup.sh /usr/local/bin/
COPY config/slotwise.conf /etc/slotwise/
# The file container-image turns protected mode off by default (src/startup/image.rs).
# Group 0 may write to /data, for platforms that run containers under an arbitrary user in that group.
# sh is bash: like Alpine's shell and unlike dash, it has pipefail, and "sh -c" replaces itself with its last command.
RUN set -e; cd /usr/local/bin; \
    for name in slotwise-cli slotwise-sentinel redis-server redis-sentinel valkey-server valkey-sentinel; do ln -s slotwise $name; done; \
    for tool in cli benchmark; do ln -s /usr/bin/redis-$tool redis-$tool; ln -s /usr/bin/redis-$tool valkey-$tool; done; \
    ln -s docker-entrypoint.sh slotwise-run; \
    ln -sf bash /bin/sh; ln -sf bash /bin/ash; \
    install -D -m 644 /dev/null /usr/local/share/slotwise/container-image; \
    install -d -o 999 -g 0 -m 775 /data
LABEL org.opencontainers.image.title=Slotwise org.opencontainers.image.licenses=Apache-2.0
VOLUME /data
WORKDIR /data
EXPOSE 6379
HEALTHCHECK --interval=10s --timeout=3s CMD ["docker-entrypoint.sh", "--health-check"]
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["slotwise"]
