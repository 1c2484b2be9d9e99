//! Classes that an overlay of regions orders.
