//! Clusters with the post-quantum option.
