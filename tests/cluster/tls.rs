//! TLS on the client and admin ports, and its certificates.
