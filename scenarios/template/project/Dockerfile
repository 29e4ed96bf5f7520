# The image of this scenario, for the installation on one machine and for Kubernetes. Run ./setup.sh first.
# With --build-arg PROFILE=first-look, the build is much faster, and the program is many times slower.

FROM rust:1.100-bookworm AS libraries
ARG PROFILE=release
COPY .shared-state /shared-state
WORKDIR /shared-state
# Downloaded libraries stay in this folder, also in the final image. For production, librdkafka is compiled instead, so that it
# uses the OpenSSL of the image, which gets Debian's security updates.
ENV SHARED_STATE_CACHE=/opt/shared-state
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    mkdir /opt/shared-state \
 && rm rust-toolchain.toml \
 && if [ "$PROFILE" = release ]; then export RDKAFKA_COMPILE=1; fi \
 && scripts/setup.sh \
 && if [ "$PROFILE" = release ]; then find /opt/shared-state -name 'librdkafka*' -delete; fi \
 && scripts/notices.sh state-service >/NOTICES

FROM libraries AS build
ARG PROFILE=release
WORKDIR /src
COPY . .
# Cargo takes shared-state from the copy, so the build needs no login for its repository. The compiled dependencies stay in a
# cache. Cargo compares dates, and a copied file can be older than that cache.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/usr/local/cargo/git,sharing=locked \
    --mount=type=cache,target=/src/target,id=my-scenario-target,sharing=locked \
    git config --global url./shared-state.insteadOf "$(sed -n 's/^engine *=.* git *= *"\([^"]*\)".*/\1/p' Cargo.toml)" \
 && find src -type f -exec touch {} + \
 && CARGO_NET_GIT_FETCH_WITH_CLI=true cargo --config /shared-state/.cargo/config.toml build --locked --profile "$PROFILE" \
 && cp "target/$PROFILE/my-scenario" /program

# Kubernetes checks only users that are numbers. OpenShift starts a container with any user in the group 0.
FROM debian:bookworm-slim AS state-service
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libssl3 tini \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --system --uid 10001 --user-group --no-create-home --shell /usr/sbin/nologin shared-state \
 && mkdir /usr/share/shared-state \
 && install -d -o shared-state -g 0 -m 775 /var/lib/shared-state
COPY --from=libraries --chmod=755 /shared-state/scripts/http-ok.sh /usr/local/bin/http-ok
COPY --from=libraries --chmod=644 /shared-state/LICENSE /NOTICES /usr/share/shared-state/
COPY --from=libraries /opt/shared-state /opt/shared-state
# Under this name, all commands of the manual and of the installation work for this scenario, too.
COPY --from=build /program /usr/local/bin/state-service
USER 10001:10001
WORKDIR /var/lib/shared-state
ENV HOME=/var/lib/shared-state LISTEN=[::]:8080 STATE_DIR=/var/lib/shared-state
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD http-ok "$LISTEN" /readyz
ENTRYPOINT ["tini", "-s", "--"]
CMD ["state-service"]
