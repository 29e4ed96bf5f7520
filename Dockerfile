# The programs, each as an image of its own: docker build --target state-service | notifier | agent-sim | api .
# The target `scenarios` has the programs of further scenarios: those that --build-arg SCENARIOS='one two' names.
#
# They are compiled quickly, for a first look. --build-arg PROFILE=release makes those for production: optimised, and with
# the OpenSSL of the image, which gets Debian's security updates.
#
# Built in steps that change at different speeds, so that an edited source file rebuilds our crates only:
# RocksDB and librdkafka, all other dependencies, our crates.

# The workspace without its code. Later steps are cached by what comes out of this one, which is the same until a manifest
# changes.
FROM rust:1.95-bookworm AS skeleton
COPY . /whole
RUN /whole/scripts/skeleton.sh /src

FROM rust:1.95-bookworm AS libraries
ARG PROFILE=first-look
WORKDIR /src
COPY --from=skeleton /src .
COPY scripts scripts
# Downloaded libraries stay in this folder, also in the final images.
ENV SHARED_STATE_CACHE=/opt/shared-state
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    mkdir /opt/shared-state \
 && if [ "$PROFILE" = release ]; then export ROCKSDB_COMPILE=1; fi \
 && scripts/setup.sh

FROM libraries AS build
ARG PROFILE=first-look
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    cargo build --locked --profile "$PROFILE" -p state-service -p notifier -p agent-sim
COPY . .
# The files keep the dates they have on the host, which may be older than the empty ones just compiled: cargo would take
# those for up to date.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    find . -name '*.rs' -not -path './target/*' -exec touch {} + \
 && cargo build --locked --profile "$PROFILE" -p state-service -p notifier -p agent-sim \
 && scripts/notices.sh state-service notifier agent-sim >/NOTICES \
 && mkdir /programs && for program in state-service notifier agent-sim; do cp "target/$PROFILE/$program" /programs; done

# The programs of further scenarios. The other programs are named, too, so that cargo selects the same features and
# reuses all dependencies.
FROM build AS build-scenarios
ARG SCENARIOS="link-health threat-level agent-monitor domain-attacks"
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    cargo build --locked --profile "$PROFILE" -p state-service -p notifier -p agent-sim $(printf ' -p %s' $SCENARIOS) \
 && scripts/notices.sh $SCENARIOS >/NOTICES \
 && mkdir /scenarios && for program in $SCENARIOS; do cp "target/$PROFILE/$program" /scenarios; done

# Passes connections on to whatever `state-service` resolves to.
FROM debian:bookworm-slim AS api
RUN apt-get update \
 && apt-get install -y --no-install-recommends socat \
 && rm -rf /var/lib/apt/lists/*
USER 65534
EXPOSE 8080
CMD ["sh", "-c", "echo Open http://127.0.0.1:${API_PORT:-8080} && exec socat TCP-LISTEN:8080,fork,reuseaddr TCP:state-service:8080"]

# The proxy of deploy/compose, which mounts its settings. It has the programs' user, to read what their set-up writes.
FROM debian:bookworm-slim AS proxy
RUN apt-get update \
 && apt-get install -y --no-install-recommends nginx \
 && rm -rf /var/lib/apt/lists/*
USER 10001:10001
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s CMD ["bash", "-c", "</dev/tcp/127.0.0.1/8080"]
CMD ["nginx"]

# What a program needs around it: TLS, certificates, a user without rights, a folder for state. Kubernetes checks
# only users that are numbers. OpenShift starts a container with any user in the group 0.
FROM debian:bookworm-slim AS runtime
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libssl3 tini \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --system --uid 10001 --user-group --no-create-home --shell /usr/sbin/nologin shared-state \
 && install -d -o shared-state -g 0 -m 775 /var/lib/shared-state
COPY scripts/http-ok.sh /usr/local/bin/http-ok
COPY --from=libraries /opt/shared-state /opt/shared-state
COPY --from=build /src/LICENSE /NOTICES /usr/share/shared-state/
USER 10001:10001
WORKDIR /var/lib/shared-state
ENV HOME=/var/lib/shared-state
# Process 1 must collect what commands for tokens leave behind, and would ignore a SIGTERM during its start.
ENTRYPOINT ["tini", "-s", "--"]

FROM runtime AS agent-sim
COPY --from=build /programs/agent-sim /usr/local/bin/
CMD ["agent-sim", "simulate"]

FROM runtime AS notifier
COPY --from=build /programs/notifier /usr/local/bin/
ENV NOTIFIER_LISTEN=[::]:8090
EXPOSE 8090
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD http-ok "$NOTIFIER_LISTEN" /readyz
CMD ["notifier"]

# Runs deploy/compose/setup.sh, which checks the settings of both programs, and writes their logins to /etc/shared-state.
FROM runtime AS setup
USER 0
RUN install -d -o shared-state -g 0 -m 770 /etc/shared-state
USER 10001:10001
COPY --from=build /programs/state-service /programs/notifier /usr/local/bin/

# The command names the program, such as link-health.
FROM runtime AS scenarios
COPY --from=build-scenarios /scenarios/ /usr/local/bin/
COPY --from=build-scenarios /NOTICES /usr/share/shared-state/
ENV LISTEN=[::]:8080 STATE_DIR=/var/lib/shared-state
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD http-ok "$LISTEN" /readyz

FROM runtime AS state-service
COPY --from=build /programs/state-service /usr/local/bin/
ENV LISTEN=[::]:8080 STATE_DIR=/var/lib/shared-state
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD http-ok "$LISTEN" /readyz
CMD ["state-service"]
