//! Quotas of users and groups.
