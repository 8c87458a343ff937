# The redfence command line in a small image without a shell: built in one stage, run in another.
#
#   docker build -t redfence .
#   docker build -t redfence --build-arg FEATURES=etcd,zookeeper .    with the other back ends
FROM rust:1.100-slim-trixie AS build
ARG FEATURES=""
# Only the etcd client needs protoc and its files. The image has the C compiler that builds SQLite and Lua.
RUN if [ -n "$FEATURES" ]; then \
        apt-get update && apt-get install -y --no-install-recommends protobuf-compiler libprotobuf-dev \
        && rm -rf /var/lib/apt/lists/*; \
    fi
WORKDIR /source
COPY . .
# Cache folders are not part of the image, so the binary is copied out of them.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --release --locked --package redfence-cli --features "$FEATURES" \
    && cp target/release/redfence /usr/local/bin/redfence
# A volume that is first mounted over a folder takes the owner of that folder.
RUN mkdir /memory

# libc and certificates, nothing else; its user `nonroot` has the number 65532.
FROM gcr.io/distroless/cc-debian13:nonroot
COPY --from=build /usr/local/bin/redfence /usr/local/bin/redfence
COPY --from=build --chown=65532:65532 /memory /memory
USER 65532:65532
# redfence runs as the first process and receives signals itself: at SIGTERM it releases its locks.
ENTRYPOINT ["/usr/local/bin/redfence"]
