//! Converts float vectors to bytes.

/// The values as little-endian bytes, without a copy.
pub fn bytes_of(values: &[f32]) -> &[u8] {
    pulp::bytemuck::cast_slice(values)
}
