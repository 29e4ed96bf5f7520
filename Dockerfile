# The programs, each as an image of its own: docker build --target state-service | notifier | agent-sim | api .
# The target `scenarios` has the programs of further scenarios: those that --build-arg SCENARIOS='one two' names.
#
# They are compiled quickly, for a first look. --build-arg PROFILE=release makes those for production: optimised, and with
# the OpenSSL of the image, which gets Debian's security updates.
#
# Built in steps that change at different speeds, so that an edited source file rebuilds our crates only:
# the downloads, all dependencies, our crates. Each file that is copied into an image gets its mode here, whatever the umask was.

# The workspace without its code. Later steps are cached by what comes out of this one, which is the same until a manifest
# changes.
FROM rust:1.100-bookworm AS skeleton
COPY . /whole
RUN /whole/scripts/skeleton.sh /src

FROM rust:1.100-bookworm AS libraries
ARG PROFILE=first-look
WORKDIR /src
COPY --from=skeleton /src .
COPY scripts scripts
# Downloaded libraries stay in this folder, also in the final images.
ENV SHARED_STATE_CACHE=/opt/shared-state
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    mkdir /opt/shared-state \
 && if [ "$PROFILE" = release ]; then export RDKAFKA_COMPILE=1; fi \
 && scripts/setup.sh \
 && if [ "$PROFILE" = release ]; then find /opt/shared-state -name 'librdkafka*' -delete; fi

FROM libraries AS build
ARG PROFILE=first-look
ARG PROGRAMS="state-service notifier agent-sim"
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    cargo build --locked --profile "$PROFILE" $(printf ' -p %s' $PROGRAMS)
COPY . .
# The files keep the dates they have on the host, which may be older than the empty ones just compiled: cargo would take
# those for up to date.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    find . -name '*.rs' -not -path './target/*' -exec touch {} + \
 && cargo build --locked --profile "$PROFILE" $(printf ' -p %s' $PROGRAMS) \
 && scripts/notices.sh $PROGRAMS >/NOTICES \
 && mkdir /programs && for program in $PROGRAMS; do cp "target/$PROFILE/$program" /programs; done

# The programs of further scenarios. The other programs are named, too, so that cargo selects the same features and
# reuses all dependencies.
FROM build AS build-scenarios
ARG SCENARIOS="link-health threat-level agent-monitor domain-attacks"
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    cargo build --locked --profile "$PROFILE" $(printf ' -p %s' $PROGRAMS $SCENARIOS) \
 && scripts/notices.sh $SCENARIOS >/NOTICES \
 && mkdir /scenarios && for program in $SCENARIOS; do cp "target/$PROFILE/$program" /scenarios; done

# Small and not optimised, so that deploy/compose/up.sh can check the settings before the long build.
FROM rust:1.100-bookworm AS build-installer
WORKDIR /src
COPY --from=skeleton /src .
COPY deploy/installer deploy/installer
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    cargo build --locked --profile first-look -p installer && mv target/first-look/installer / && rm -r target

# The demo's one address for all instances. It also prints the attacks.
FROM debian:bookworm-slim AS api
RUN apt-get update \
 && apt-get install -y --no-install-recommends curl jq socat \
 && rm -rf /var/lib/apt/lists/*
COPY --chmod=755 deploy/images/start-api.sh /usr/local/bin/start-api
USER 65534
EXPOSE 8080
CMD ["start-api"]

# The proxy of deploy/compose. It has the programs' user, to read what their set-up writes.
FROM debian:bookworm-slim AS proxy
RUN apt-get update \
 && apt-get install -y --no-install-recommends nginx \
 && rm -rf /var/lib/apt/lists/*
COPY --chmod=644 deploy/images/nginx.conf /etc/nginx/nginx.conf
COPY --chmod=755 deploy/images/start-proxy.sh /usr/local/bin/start-proxy
USER 10001:10001
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s CMD bash -c '</dev/tcp/127.0.0.1/8080'
CMD ["start-proxy"]

FROM apache/kafka:4.4.0 AS kafka
COPY --chmod=644 deploy/images/kafka-log4j2.properties /etc/kafka-log4j2.properties
COPY --chmod=755 deploy/images/start-kafka.sh /usr/local/bin/start-kafka
# The default of EXTRA_ARGS also logs each garbage collection to a file.
ENV KAFKA_LOG4J_OPTS=-Dlog4j2.configurationFile=/etc/kafka-log4j2.properties EXTRA_ARGS="-name kafkaServer"
HEALTHCHECK --interval=5s --timeout=3s --start-period=5m CMD bash -c '</dev/tcp/localhost/19092'
CMD ["start-kafka"]

# What a program needs around it: TLS, certificates, a user without rights, a folder for state. Kubernetes checks
# only users that are numbers. OpenShift starts a container with any user in the group 0.
FROM debian:bookworm-slim AS base
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libssl3 tini \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --system --uid 10001 --user-group --no-create-home --shell /usr/sbin/nologin shared-state \
 && mkdir /usr/share/shared-state \
 && install -d -o shared-state -g 0 -m 775 /var/lib/shared-state
COPY --chmod=755 scripts/http-ok.sh /usr/local/bin/http-ok
USER 10001:10001
WORKDIR /var/lib/shared-state
ENV HOME=/var/lib/shared-state
# Process 1 must collect what commands for tokens leave behind, and would ignore a SIGTERM during its start.
ENTRYPOINT ["tini", "-s", "--"]

# The registry and the Java that the tests run. Apicurio's own image needs an x86-64-v3 processor.
FROM rust:1.100-bookworm AS registry-files
COPY scripts/fetch.sh scripts/downloads.txt /scripts/
RUN sed -i '/\.jar$/d' /scripts/downloads.txt \
 && /scripts/fetch.sh servers >/paths && . /paths \
 && mkdir /files && mv "$registry" /files/registry && mv "${java%/bin/java}" /files/java && chmod -R a+rX /files

FROM base AS registry
COPY --from=registry-files /files /opt
COPY --chmod=755 deploy/images/start-registry.sh /usr/local/bin/start-registry
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=5m CMD http-ok 9000 /health/ready && http-ok 8080 /apis/ccompat/v7/subjects
CMD ["start-registry"]

FROM base AS runtime
COPY --from=libraries /opt/shared-state /opt/shared-state
COPY --from=build --chmod=644 /src/LICENSE /NOTICES /usr/share/shared-state/
COPY --chmod=644 deploy/images/demo-access.toml /usr/share/shared-state/

FROM runtime AS agent-sim
COPY --from=build /programs/agent-sim /usr/local/bin/
CMD ["agent-sim", "simulate"]

FROM runtime AS notifier
COPY --from=build /programs/notifier /usr/local/bin/
ENV NOTIFIER_LISTEN=[::]:8090
EXPOSE 8090
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD http-ok "$NOTIFIER_LISTEN" /readyz
CMD ["notifier"]

FROM base AS installer
COPY --from=build-installer /installer /usr/local/bin/
WORKDIR /config

# Here the installer lets both programs check their settings, and writes their logins to /etc/shared-state.
FROM runtime AS setup
USER 0
RUN install -d -o shared-state -g 0 -m 770 /etc/shared-state
USER 10001:10001
COPY --from=build /programs/state-service /programs/notifier /usr/local/bin/
COPY --from=build-installer /installer /usr/local/bin/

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
