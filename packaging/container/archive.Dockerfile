# replicad-archive: the image replicad with pyarrow and boto3, which Debian does not have. See docs/operate/containers.md
FROM debian:13-slim AS libraries
COPY ansible/roles/replicad_archive/files/requirements.txt /
RUN --mount=type=secret,id=ca export DEBIAN_FRONTEND=noninteractive \
    && apt-get update \
    && apt-get install --yes --no-install-recommends python3-pip ca-certificates \
    && if [ -s /run/secrets/ca ]; then export PIP_CERT=/run/secrets/ca; fi \
    && pip install --quiet --no-compile --only-binary :all: --require-hashes --requirement /requirements.txt --target /libraries \
    && rm -r /libraries/bin \
    && python3 -m compileall -q --invalidation-mode unchecked-hash /libraries

FROM replicad
COPY --from=libraries /libraries /usr/lib/python3/dist-packages
LABEL org.opencontainers.image.title="replicad-archive"
HEALTHCHECK NONE
ENTRYPOINT ["python3", "-I", "-m", "replicad.archive"]
CMD ["--help"]
