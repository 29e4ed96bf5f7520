# Has the targets of ../../Dockerfile, but takes each from a registry, so nothing is compiled. The compose files use it if
# IMAGE_REPOSITORY is set. scripts/publish.sh pushes the targets that are listed here.
ARG IMAGE_REPOSITORY=not-set
# The scripts and compose files of a clone fit only the images of its own release.
ARG RELEASE=0.11.0

FROM ${IMAGE_REPOSITORY}:${RELEASE}-state-service AS state-service
FROM ${IMAGE_REPOSITORY}:${RELEASE}-notifier AS notifier
FROM ${IMAGE_REPOSITORY}:${RELEASE}-agent-sim AS agent-sim
FROM ${IMAGE_REPOSITORY}:${RELEASE}-scenarios AS scenarios
FROM ${IMAGE_REPOSITORY}:${RELEASE}-api AS api
FROM ${IMAGE_REPOSITORY}:${RELEASE}-kafka AS kafka
FROM ${IMAGE_REPOSITORY}:${RELEASE}-registry AS registry
FROM ${IMAGE_REPOSITORY}:${RELEASE}-proxy AS proxy
FROM ${IMAGE_REPOSITORY}:${RELEASE}-setup AS setup
FROM ${IMAGE_REPOSITORY}:${RELEASE}-installer AS installer
