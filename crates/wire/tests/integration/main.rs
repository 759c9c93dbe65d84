//! Tests the TCP transport and replays the fuzz corpora.

mod corpus;
mod slow;
mod tcp;
