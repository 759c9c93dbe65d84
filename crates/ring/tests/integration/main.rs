//! Tests membership changes in small and in large simulated clusters.

mod large;
mod members;
