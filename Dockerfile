# The same image as tools/image.sh makes, for people who have a daemon:
#
#   docker build -t slotwise .
#   docker run -d -p 6379:6379 -v slotwise:/data slotwise

FROM rust:1-slim-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends make git pkg-config libssl-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /build
COPY . .
RUN cargo build --release --locked --bins && tools/image.sh && mkdir /image \
    && tar -xf target/slotwise-image.tar -C /tmp \
    && for blob in /tmp/blobs/sha256/*; do tar -xzpf "$blob" -C /image 2>/dev/null || true; done

FROM scratch
COPY --from=build /image/ /
USER 999
WORKDIR /data
VOLUME /data
EXPOSE 6379
ENV PATH=/usr/local/bin
HEALTHCHECK --interval=10s --timeout=3s CMD ["redis-cli", "ping"]
ENTRYPOINT ["slotwise-run"]
CMD ["slotwise"]
