//! Key rotation under load, and revoked keys.
