# An agent in a container: https://docs.docker.com/reference/dockerfile/ says what the words mean, docs/operations/docker.md how to use it.
#
#   docker build -t thane .        builds the program from source; needs a registry for the two images below, and no Rust here
#   cargo xtask image              takes the program that Cargo builds here, and needs no registry on Debian
#
# Any base will do that has a glibc no older than the one of the image that builds, and `useradd`.
ARG BASE=debian:trixie-slim
ARG BUILDER=rust:1-slim-trixie

# Everything but the program.
FROM ${BASE} AS member
# The number is fixed, so that volumes keep their owner whatever the base.
RUN groupadd --gid 7946 thane \
 && useradd --uid 7946 --gid thane --home-dir /var/lib/thane --create-home --shell /usr/sbin/nologin thane \
 && mkdir -p /etc/thane.d
USER thane
WORKDIR /var/lib/thane
VOLUME /var/lib/thane
# Members talk over both; commands on port 7373 are for this container alone.
EXPOSE 7946/tcp 7946/udp
# The agent ends within a second and does not leave: a container that stops is mostly one that is about to start again.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["thane", "ready"]
ENTRYPOINT ["thane"]
CMD ["agent", "-config-dir=/etc/thane.d", "-snapshot=/var/lib/thane/snapshot", "-data-dir=/var/lib/thane/data"]

# With a program that is there already: a context with nothing but `thane` in it, and `--target prebuilt`.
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
