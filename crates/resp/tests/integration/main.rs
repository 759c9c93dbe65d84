//! Checks the generated command reference and replays the fuzz corpora.

mod commands_md;
mod corpus;
