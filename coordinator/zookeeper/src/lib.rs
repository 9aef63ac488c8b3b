//! ZooKeeper's client protocol.
