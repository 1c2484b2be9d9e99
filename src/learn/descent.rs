//! [`Descent`]: one step of stochastic gradient descent with momentum.

/// The settings of the optimiser.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Descent {
    /// The learning rate.
    pub rate: f32,
    /// The share of the velocity that is kept, from 0 to below 1.
    pub momentum: f32,
}

impl Descent {
    /// Adds the gradient to the decayed velocity, and moves the parameters in the direction opposite to the
    /// new velocity.
    ///
    /// The three slices hold the same number of finite little-endian float32 values. The results saturate, so
    /// they are finite too.
    pub fn apply(self, gradient: &[u8], velocity: &mut [u8], parameters: &mut [u8]) {
        let (read, saturate) = (f32::from_le_bytes, |value: f32| value.clamp(f32::MIN, f32::MAX));
        let state = velocity.as_chunks_mut().0.iter_mut().zip(parameters.as_chunks_mut().0);
        for (gradient, (velocity, parameter)) in gradient.as_chunks().0.iter().zip(state) {
            let next = saturate(self.momentum * read(*velocity) + read(*gradient));
            *velocity = next.to_le_bytes();
            *parameter = saturate(read(*parameter) - self.rate * next).to_le_bytes();
        }
    }
}
