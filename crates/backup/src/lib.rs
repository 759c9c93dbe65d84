//! Object storage and continuous backups.
