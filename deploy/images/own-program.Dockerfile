# Gives the image of a user's scenario the name of a service in deploy/compose. It adds nothing.
ARG IMAGE=scratch
FROM ${IMAGE} AS state-service
