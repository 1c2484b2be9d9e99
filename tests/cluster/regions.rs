//! Clusters that span regions.
