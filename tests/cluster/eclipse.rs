//! Strangers that hold connections, and nodes that are cut off from their quorum.
