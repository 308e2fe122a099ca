# syntax=docker/dockerfile:1
# An image for one Seshat node. From the top folder of the repository:
#   docker build --file scripts/deploy/Dockerfile --tag seshat .
# With `--build-arg SQL=1`, it also has PostgreSQL; see docs/deploy.md, "SQL in containers".
FROM debian:12-slim AS build
WORKDIR /source
COPY . .
RUN apt-get update && scripts/deps.sh --build-only && \
    apt-get install -y --no-install-recommends dpkg-dev && make deb

FROM debian:12-slim
# A fixed id, so that volumes can belong to it. The package keeps an existing user.
RUN groupadd --gid 10001 seshat && \
    useradd --uid 10001 --gid 10001 --home-dir /var/lib/seshat --no-create-home seshat
# The node creates and runs its own database, so Debian's package must not create one.
ARG SQL=0
RUN case "$SQL" in 0) exit 0 ;; 1) ;; *) echo "SQL must be 0 or 1" >&2; exit 1 ;; esac && \
    export DEBIAN_FRONTEND=noninteractive && \
    apt-get update && apt-get install -y --no-install-recommends postgresql-common && \
    mkdir -p /etc/postgresql-common/createcluster.d && \
    echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.d/seshat.conf && \
    apt-get install -y --no-install-recommends postgresql && \
    rm -rf /var/lib/apt/lists/*
# docs/recovery.md uses redis-cli and curl, and backups to a URL need rclone. Without a password, the node refuses
# clients from outside the container, and tells them why.
RUN --mount=type=bind,from=build,source=/source/build/deb,target=/packages \
    apt-get update && \
    apt-get install -y --no-install-recommends /packages/*.deb redis-tools curl rclone ca-certificates && \
    rm -rf /var/lib/apt/lists/* && \
    sed -i 's|^#client_addr = .*|client_addr = "0.0.0.0:6379"|' /etc/seshat/seshat.toml
USER 10001:10001
WORKDIR /var/lib/seshat
VOLUME /var/lib/seshat
EXPOSE 6379 7379 9090
# Also succeeds while the node starts, and when a majority is lost: a restart would not help then.
HEALTHCHECK --interval=10s --timeout=5s CMD ["curl", "--fail", "--silent", "--noproxy", "*", "http://127.0.0.1:9090/live"]
# Process 1 loses a signal that arrives while its libraries are loaded, unless the signal is blocked.
ENTRYPOINT ["env", "--block-signal=TERM,INT", "seshat"]
CMD ["--config", "/etc/seshat/seshat.toml"]
