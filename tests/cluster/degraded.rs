//! What a node offers during a partition.
