//! The eventually consistent class.
