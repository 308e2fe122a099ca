# syntax=docker/dockerfile:1
# An image for one Seshat node. From the top folder of the repository:
#   docker build --file scripts/deploy/Dockerfile --tag seshat .
# With `--build-arg SQL=1`, it also has PostgreSQL; see docs/deploy.md, "SQL in containers".
# DEBIAN chooses the version of PostgreSQL, so keep it as long as you keep the volumes.
ARG DEBIAN=12

# The libraries come from conda-forge, because Debian builds RocksDB with its assertions.
FROM debian:12-slim AS build
COPY --from=docker.io/mambaorg/micromamba:2 /bin/micromamba /usr/bin/
WORKDIR /source
COPY scripts/environment.yml scripts/
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && \
    micromamba create --yes --quiet --prefix /opt/conda --file scripts/environment.yml
COPY . .
# Docker Desktop has many cores, but little memory.
RUN micromamba run --prefix /opt/conda make archive -j"$(awk '/^MemAvailable/ { print int($2 / 3e6) + 1 }' /proc/meminfo)"

FROM debian:$DEBIAN-slim
# A fixed id, so that volumes can belong to it. A new volume gets this mode, so any id of `docker run --user` can write.
RUN groupadd --gid 10001 seshat && \
    useradd --uid 10001 --gid 10001 --home-dir /var/lib/seshat --no-create-home seshat && \
    install -d -m 1777 -o seshat -g seshat /var/lib/seshat
# The node creates and runs its own database, so Debian's package must not create one.
# initdb would crash where the machine has huge pages, but the container may not use them.
ARG SQL=0
RUN case "$SQL" in 0) exit 0 ;; 1) ;; *) echo "SQL must be 0 or 1" >&2; exit 1 ;; esac && \
    export DEBIAN_FRONTEND=noninteractive && \
    apt-get update && apt-get install -y --no-install-recommends postgresql-common && \
    mkdir -p /etc/postgresql-common/createcluster.d && \
    echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.d/seshat.conf && \
    apt-get install -y --no-install-recommends postgresql && \
    sed -i 's/^#huge_pages = try/huge_pages = off/' /usr/share/postgresql/*/postgresql.conf.sample && \
    rm -rf /var/lib/apt/lists/*
# docs/recovery.md uses redis-cli and curl, and backups to a URL need rclone.
RUN apt-get update && apt-get install -y --no-install-recommends redis-tools curl rclone ca-certificates && \
    rm -rf /var/lib/apt/lists/*
COPY --from=build /source/build/archive/root/usr/local /usr/local
# Without a password, the node refuses clients from outside the container, and tells them why.
# The image of 1.1 had the program in /usr/bin.
RUN ln -s /usr/local/bin/seshat /usr/bin/seshat && mkdir /etc/seshat && \
    sed -e 's|^#data_dir = .*|data_dir = "/var/lib/seshat"|' -e 's|^#profile = .*|profile = "applications"|' \
        -e 's|^#client_addr = .*|client_addr = "0.0.0.0:6379"|' /usr/local/share/seshat/seshat.toml.example > /etc/seshat/seshat.toml
ENV SESHAT_CONFIG=/etc/seshat/seshat.toml
USER 10001:10001
WORKDIR /var/lib/seshat
VOLUME /var/lib/seshat
EXPOSE 6379 7379 9090
# Also succeeds while the node starts, and when a majority is lost: a restart would not help then.
HEALTHCHECK --interval=10s --timeout=5s CMD ["sh", "-c", "for s in http https; do curl -fsk --noproxy '*' $s://127.0.0.1:9090/live && exit; done; exit 1"]
# Process 1 loses a signal that arrives while its libraries are loaded, unless the signal is blocked.
ENTRYPOINT ["env", "--block-signal=TERM,INT", "seshat"]
