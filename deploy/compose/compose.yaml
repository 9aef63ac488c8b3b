# Three coordinators and two workers on one machine, for trials; see docs/guides/install.md.
# The service `key` creates the cluster key, which gives them TLS and tokens.
name: holdfast

x-environment: &environment
  HOLDFAST_HIGH_AVAILABILITY__RAFT__PEERS: 1@coordinator-1:6123,2@coordinator-2:6123,3@coordinator-3:6123
  HOLDFAST_HIGH_AVAILABILITY__STORAGEDIR: /var/lib/holdfast/coordinator
  # All processes share the processors and the disk.
  HOLDFAST_HIGH_AVAILABILITY__RAFT__PROFILE: relaxed
  HOLDFAST_EXECUTION__CHECKPOINTING__DIR: file:///data/checkpoints
  HOLDFAST_JOBMANAGER__BIND_HOST: 0.0.0.0
  HOLDFAST_REST__BIND_ADDRESS: 0.0.0.0
  HOLDFAST_TASKMANAGER__NUMBEROFTASKSLOTS: 4

x-image: &image
  image: ${IMAGE:-holdfast:0.6.0}
  # The image comes from `docker load` or `docker pull`: no public registry has it.
  pull_policy: never

x-process: &process
  <<: *image
  working_dir: /data
  restart: unless-stopped

x-coordinator: &coordinator
  <<: *process
  environment:
    <<: *environment
    HOLDFAST_SECURITY__KEY_FILE: /keys/join.token
    # For commands that `docker compose exec` runs.
    HOLDFAST_REST: https://coordinator-1:8081,https://coordinator-2:8081,https://coordinator-3:8081
    HOLDFAST_TOKEN_FILE: /keys/admin.token
  depends_on:
    key: {condition: service_completed_successfully}
  # Succeeds while this coordinator reaches a leader.
  healthcheck:
    test: [CMD, holdfast, jobs, --rest, "127.0.0.1:8081"]
    interval: 5s
    start_period: 60s

x-worker: &worker
  <<: *process
  environment:
    <<: *environment
    HOLDFAST_SECURITY__KEY_FILE: /keys/worker.token
  volumes:
    - data:/data
    # Only the workers' key, which gives no vote and no admin rights.
    - {type: volume, source: keys, target: /keys/worker.token, read_only: true, volume: {subpath: worker.token, nocopy: true}}
  # Workers stop first, so that their jobs take a last checkpoint.
  depends_on: [coordinator-1, coordinator-2, coordinator-3]
  # Longer than taskmanager.stop-timeout.
  stop_grace_period: 30s

services:
  # Keeps a key that exists. The volume gets its owner from the image's /var/lib/holdfast.
  key:
    <<: *image
    command: key create /var/lib/holdfast
    network_mode: none
    volumes: ["keys:/var/lib/holdfast"]
  coordinator-1:
    <<: *coordinator
    command: coordinator -D high-availability.raft.id=1 -D rest.address=coordinator-1
    ports: ["127.0.0.1:8081:8081"]
    volumes: ["data:/data", "keys:/keys:ro", "coordinator-1:/var/lib/holdfast"]
  coordinator-2:
    <<: *coordinator
    command: coordinator -D high-availability.raft.id=2 -D rest.address=coordinator-2
    ports: ["127.0.0.1:8082:8081"]
    volumes: ["data:/data", "keys:/keys:ro", "coordinator-2:/var/lib/holdfast"]
  coordinator-3:
    <<: *coordinator
    command: coordinator -D high-availability.raft.id=3 -D rest.address=coordinator-3
    ports: ["127.0.0.1:8083:8081"]
    volumes: ["data:/data", "keys:/keys:ro", "coordinator-3:/var/lib/holdfast"]
  worker-1:
    <<: *worker
    command: worker -D taskmanager.resource-id=worker-1 -D taskmanager.host=worker-1
  worker-2:
    <<: *worker
    command: worker -D taskmanager.resource-id=worker-2 -D taskmanager.host=worker-2

volumes:
  # Checkpoints, and the files that jobs read and write.
  data:
  keys:
  coordinator-1:
  coordinator-2:
  coordinator-3:
