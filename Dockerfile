# The agent's image. See docs/operations/docker.md.
#
#   docker build -t thane .        builds from source; requires a registry for the two images below
#   cargo xtask image              uses a local build; requires no registry on Debian
#
# The base image needs `useradd`, and a glibc that is at least as new as the builder's.
ARG BASE=debian:trixie-slim
ARG BUILDER=rust:1-slim-trixie

# Everything except the binary.
FROM ${BASE} AS member
# The IDs are fixed, so that volumes keep their owner with any base image.
RUN groupadd --gid 7946 thane \
 && useradd --uid 7946 --gid thane --home-dir /var/lib/thane --create-home --shell /usr/sbin/nologin thane \
 && mkdir -p /etc/thane.d
USER thane
WORKDIR /var/lib/thane
VOLUME /var/lib/thane
# Gossip needs both protocols. The RPC on port 7373 is reachable only inside the container.
EXPOSE 7946/tcp 7946/udp
# The agent exits without leaving the cluster, because most stopped containers are about to start again.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["thane", "ready"]
ENTRYPOINT ["thane"]
CMD ["agent", "-config-dir=/etc/thane.d", "-snapshot=/var/lib/thane/snapshot", "-data-dir=/var/lib/thane/data"]

# For an existing binary: pass `--target prebuilt`, and a context that contains `thane`.
FROM member AS prebuilt
COPY thane /usr/bin/thane

FROM ${BUILDER} AS build
WORKDIR /source
COPY . .
# The context has no .git directory. To record the commit, pass --build-arg THANE_COMMIT=$(git rev-parse HEAD).
ARG THANE_COMMIT
RUN cargo build --locked --profile dist --package thane-agent

FROM member
COPY --from=build /source/target/dist/thane /usr/bin/thane
