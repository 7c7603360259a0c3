# SPDX-License-Identifier: Apache-2.0
# A durable group of one replica, for Docker Compose. In its folder:
#     dthreading secret ~/locks.secret && sudo chown 1000 ~/locks.secret && docker compose up --detach
services:
  locks:
    build: ..
    command: ["--advertise=locks:7450", "--data-dir=/var/lib/dthreading/replica", "--metrics=127.0.0.1:9450"]
    environment: &environment
      DTHREADING_SERVERS: locks:7450
      DTHREADING_SECRET_FILE: /run/secrets/dthreading
    secrets: [dthreading]
    volumes: ["locks:/var/lib/dthreading"]
    restart: unless-stopped
    # `dthreading status` would also fail for a nearly full quota, and so keep the workers from starting.
    healthcheck:
      test: ["CMD-SHELL", "no_proxy=127.0.0.1 python -c 'import urllib.request as r; r.urlopen(\"http://127.0.0.1:9450/readyz\")'"]
      interval: 10s
      timeout: 10s
      start_period: 5m  # a replica reads its whole state first
  # A model for your own services, which need no `profiles`. To try it: export COMPOSE_PROFILES=example
  example-worker:
    profiles: [example]
    build: ..
    entrypoint: [python, /app/worker.py]
    volumes: ["./worker.py:/app/worker.py:ro"]
    user: "1000"
    environment: *environment
    secrets: [dthreading]
    restart: unless-stopped
    # The replica stops last, so that it learns of the last job's end. Otherwise that job would run again.
    depends_on:
      locks: {condition: service_healthy}
    init: true  # passes signals on, and reaps orphaned subprocesses
    stop_grace_period: 1m  # longer than the longest job
secrets:
  dthreading: {file: "${HOME}/locks.secret"}
volumes:
  locks: {}
