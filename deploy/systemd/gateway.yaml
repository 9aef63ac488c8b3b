# The gateway for ZooKeeper's clients on this machine reads this file. zookeeper.md explains it.
# Start it as the clients' user: systemctl enable --now holdfast-gateway@flink

# Fill in: the RPC addresses of all coordinators. Add their cluster-id and security.ssl.internal.* if they set them.
#high-availability.raft.peers: 1@10.0.0.1:6123,2@10.0.0.2:6123,3@10.0.0.3:6123

# Choose another port if a coordinator or a ZooKeeper on this machine has this one.
zookeeper.port: 2181
