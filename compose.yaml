# Run three nodes and the HTTP gateway on this machine: docker compose up --build
#
# docs/operate/containers.md describes this cluster and explains how to run one node per host.
x-node: &node
  image: replicad
  pull_policy: never
  # Work around podman-compose 1.0, which does not wait for `setup` and cannot leave a variable unset.
  command:
    - sh
    - -c
    - until [ -e /etc/replicad/replicad.yaml ]; do sleep 1; done;
      [ -z "$$SHARED_TOKEN" ] || export AUTH_TOKEN="$$SHARED_TOKEN";
      exec replicad --config /etc/replicad/replicad.yaml
  healthcheck:
    test: [CMD, /usr/lib/replicad/healthcheck.py, /etc/replicad/replicad.yaml]
  depends_on:
    setup:
      condition: service_completed_successfully
  init: true                                    # as PID 1, a node would ignore SIGTERM during startup
  restart: unless-stopped
  stop_grace_period: 20s
  logging: {driver: json-file, options: {max-size: 50m}}    # by default, Docker never rotates logs
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  SHARED_TOKEN: ${AUTH_TOKEN:-}                 # optional token shared by all clients and nodes

services:
  setup:                                        # creates keys, certificates, configurations and the log
    image: replicad
    pull_policy: never
    build:
      context: .
      dockerfile: packaging/container/Dockerfile
    command: /usr/lib/replicad/create-cluster
    user: root
    working_dir: /admin
    environment:
      ERASURE: ${REPLICAD_ERASURE:-}            # set to 1 to generate an erasure key
    volumes:
      - admin:/admin
      - master-config:/nodes/master
      - worker1-config:/nodes/worker1
      - worker2-config:/nodes/worker2
      - master-data:/data/master
      - worker1-data:/data/worker1
      - worker2-data:/data/worker2
      - gateway-config:/gateway
      - operator-config:/operator

  master:                                       # the initial master; any node can be elected later
    <<: *node
    environment: {<<: *environment, MACHINE_ID: master, PORT: 50052}
    ports: ["127.0.0.1:50052:50052"]
    volumes: ["master-config:/etc/replicad:ro", "master-data:/var/lib/replicad"]

  worker1:
    <<: *node
    environment: {<<: *environment, MACHINE_ID: worker1, PORT: 50053}
    ports: ["127.0.0.1:50053:50053"]
    volumes: ["worker1-config:/etc/replicad:ro", "worker1-data:/var/lib/replicad"]

  worker2:
    <<: *node
    environment: {<<: *environment, MACHINE_ID: worker2, PORT: 50054}
    ports: ["127.0.0.1:50054:50054"]
    volumes: ["worker2-config:/etc/replicad:ro", "worker2-data:/var/lib/replicad"]

  gateway:
    <<: *node
    command:                                    # clusters created by earlier releases have no ID key
      - sh
      - -c
      - test -e /etc/replicad-gateway/id.key && export REPLICAD_GATEWAY_ID_KEY=/etc/replicad-gateway/id.key;
        exec replicad-gateway
    environment:
      REPLICAD_ADDRESS: master:50052,worker1:50053,worker2:50054
      REPLICAD_CA: /etc/replicad-gateway/ca.crt
      REPLICAD_GATEWAY_LISTEN: 0.0.0.0:8080
      REPLICAD_GATEWAY_PLAIN_HTTP: 1            # the port is published on loopback only
    healthcheck:
      test: python3 -c "from http.client import HTTPConnection as C; c = C('127.0.0.1:8080', timeout=5);
        c.request('GET', '/readyz'); exit(c.getresponse().status != 200)"
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["gateway-config:/etc/replicad-gateway:ro"]

  operator:                                     # for replicad-cli; the only service with the operator's key
    <<: *node
    command: sleep infinity
    environment:
      REPLICAD_ADDRESS: master:50152,worker1:50152,worker2:50152
      REPLICAD_CA: /etc/replicad/ca.crt
      REPLICAD_CERTIFICATE: /etc/replicad/operator.crt
      REPLICAD_KEY: /etc/replicad/operator.key
    healthcheck:
      test: test -e /etc/replicad/operator.key
    volumes: ["operator-config:/etc/replicad:ro"]

volumes:
  admin:                                        # CA, ID and erasure keys, and token; not mounted by any node
  master-config:
  master-data:
  worker1-config:
  worker1-data:
  worker2-config:
  worker2-data:
  gateway-config:                               # CA certificate and ID key
  operator-config:                              # CA certificate, and the operator's certificate and key
