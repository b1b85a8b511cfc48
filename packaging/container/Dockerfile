# The default image contains the daemon, the gateway and replicad-cli. --target archive adds the archiver, and
# --target packages --output build/deb exports the Debian packages. See docs/operate/containers.md and packages.md.

# Releases are built on Debian 12. Other versions of debhelper produce packages with different checksums.
FROM debian:12-slim AS source
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends ca-certificates debhelper python3-venv
RUN --mount=type=secret,id=ca if [ -s /run/secrets/ca ]; then cat /run/secrets/ca >>/etc/ssl/certs/ca-certificates.crt; fi
ENV PIP_CERT=/etc/ssl/certs/ca-certificates.crt SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
WORKDIR /source
COPY . .

# Build for both architectures by default, because laptops and servers often differ.
FROM source AS cross-build
ARG ARCHS="amd64 arm64"
RUN packaging/build-deb.sh $ARCHS && rm -r build/cache

FROM scratch AS packages
COPY --from=cross-build /source/build/deb/*.deb /

FROM source AS build
RUN packaging/build-deb.sh && rm -r build/cache \
    && dpkg-deb --extract build/deb/replicad-archive_*.deb /archive

# The UID is fixed so that mounted files can be assigned to it. gconv is needed only for non-UTF-8 character sets.
FROM debian:13-slim AS root
COPY --from=build /source/build/deb/replicad-runtime_*.deb /tmp/
RUN export DEBIAN_FRONTEND=noninteractive \
    && apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates /tmp/*.deb \
    && for name in python3 replicad replicad-cli replicad-gateway; do ln -s /usr/lib/replicad/bin/$name /usr/bin; done \
    && echo 'replicad:x:900:900::/var/lib/replicad:/usr/sbin/nologin' >>/etc/passwd \
    && echo 'replicad:x:900:' >>/etc/group \
    && install -d -o replicad -g replicad -m 700 /var/lib/replicad \
    && install -d /etc/replicad \
    && apt-get purge --yes --auto-remove --allow-remove-essential apt perl-base \
    && rm -rf /tmp/* /var/cache/* /var/lib/apt /var/log/* /etc/apt /usr/lib/*/gconv /usr/share/info
COPY packaging/container/create-cluster packaging/container/healthcheck.py /usr/lib/replicad/

# Flatten the image to one layer, so that the files removed above do not take up space.
FROM scratch AS runtime
COPY --from=root / /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
USER replicad

FROM runtime AS archive
COPY --from=build /archive/usr /usr
LABEL org.opencontainers.image.title="replicad-archive" org.opencontainers.image.licenses="Apache-2.0"
ENTRYPOINT ["replicad-archive"]
CMD ["--help"]

FROM runtime AS replicad
LABEL org.opencontainers.image.title="replicad" org.opencontainers.image.licenses="Apache-2.0"
HEALTHCHECK --start-period=60s --timeout=10s CMD ["/usr/lib/replicad/healthcheck.py"]
CMD ["replicad"]
