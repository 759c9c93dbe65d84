//! Whole hosts that move and compare copies: each file another promise. One program, since each takes seconds to build.

mod exchange;
mod leaving;
mod pause;
mod refused;
mod resize;
mod spread;
mod strangers;
mod transfers;
mod two;
