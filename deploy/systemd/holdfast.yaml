# The coordinator and the worker of this machine both read this file. configuration.md has every key.
# Check it with: holdfast config check --config /etc/holdfast/holdfast.yaml

# Fill in, the same on every machine: all coordinators, and snapshot storage that all reach (s3://, hdfs://, abfss://, gs:// or file://).
#high-availability.raft.peers: 1@10.0.0.1:6123,2@10.0.0.2:6123,3@10.0.0.3:6123
#execution.checkpointing.dir: s3://my-bucket/holdfast

# Fill in for a coordinator: its number in the list above, and this machine's address.
#high-availability.raft.id: 1
#rest.address: 10.0.0.1

# Fill in for a worker: this machine's address, and a name that stays the same across restarts.
#taskmanager.host: 10.0.0.1
#taskmanager.resource-id: worker-1

# TLS and tokens are off. Enabling TLS later stops the whole cluster, so follow security.md before the first start.

# To serve ZooKeeper's clients, set zookeeper.port and zookeeper.bind-address. That alone needs no snapshot storage.

# To run user-defined functions, set user-code.mode on every machine, and install Java or PyFlink on the workers.

taskmanager.numberOfTaskSlots: 2
high-availability.storageDir: /var/lib/holdfast/coordinator
io.tmp.dirs: /var/lib/holdfast/tmp
