//! Tests of both cores.
