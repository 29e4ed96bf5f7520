# A mail provider that takes only OAuth 2 tokens: Debian's Postfix and Dovecot, and a token endpoint.
FROM debian:bookworm-slim
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends postfix dovecot-core python3 \
 && rm -rf /var/lib/apt/lists/*
COPY . /provider
CMD ["bash", "/provider/start.sh"]
