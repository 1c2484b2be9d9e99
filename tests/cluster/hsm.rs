//! Signing keys behind PKCS#11.
