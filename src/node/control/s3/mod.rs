//! The S3 client of the continuous backup.

mod client;

pub(crate) use client::{Bucket, OBJECT_BYTES_MAX};
