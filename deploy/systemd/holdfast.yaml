# The coordinator and the worker of this machine both read this file. configuration.md has every key.
# Check it with: holdfast config check --config /etc/holdfast/holdfast.yaml

# One command for each machine adds the cluster's settings here, turns on TLS and tokens, and starts the services:
#     holdfast init --storage s3://my-bucket/holdfast    on the first machine
#     holdfast join 10.0.0.1 --token-file join.token     on each further one

# For a fixed list of peers instead, fill in these three keys, the same on every machine: all coordinators, snapshot storage
# that all reach (s3://, hdfs://, abfss://, gs:// or file://), and the cluster key.
#high-availability.raft.peers: 1@10.0.0.1:6123,2@10.0.0.2:6123,3@10.0.0.3:6123
#execution.checkpointing.dir: s3://my-bucket/holdfast
#security.key-file: /etc/holdfast/keys/join.token
#taskmanager.numberOfTaskSlots: 2
# Run `holdfast key create keys` once, and copy keys/join.token to every machine. Then run there:
#     install -D -g holdfast -m 640 join.token /etc/holdfast/keys/join.token
#     systemctl enable --now holdfast-coordinator holdfast-worker

# To serve ZooKeeper's clients, set zookeeper.port and zookeeper.bind-address. That alone needs no snapshot storage.

# To run user-defined functions, set user-code.mode on every machine, and install Java or PyFlink on the workers.

high-availability.storageDir: /var/lib/holdfast/coordinator
io.tmp.dirs: /var/lib/holdfast/tmp
