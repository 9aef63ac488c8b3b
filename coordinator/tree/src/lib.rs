//! ZooKeeper's data tree.
