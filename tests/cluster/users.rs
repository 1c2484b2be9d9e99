//! Users and their access rules.
