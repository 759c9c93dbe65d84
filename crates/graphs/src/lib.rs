//! Renders the results of `rkv bench` and `scripts/life` as PNG and SVG charts.
//!
//! Each chart is first built as plain data and then rendered, so tests can check values instead of
//! pixels.
//!
//! Modules, in reading order:
//!
//! - [`results`]: reads a result directory.
//! - [`plots`]: builds the charts, with one submodule per kind.
//! - [`thin`]: reduces a million operations to a few thousand dots.
//! - [`figure`]: the chart model, its layout and its rendering.
//! - [`error`]: error types.

mod compat;
pub mod error;
pub mod figure;
pub mod plots;
pub mod results;
pub mod thin;

use std::path::{Path, PathBuf};

pub use error::Error;
pub use results::Results;

/// Renders all charts for the results in `from` into the directory `into`. Returns the paths of the
/// files in the order written.
pub fn draw(from: &Path, into: &Path) -> Result<Vec<PathBuf>, Error> {
    let figures = match results::life::Life::read(from)? {
        Some(life) => vec![("life".to_owned(), plots::life::figure(&life))],
        None => plots::all(&Results::read(from)?),
    };
    std::fs::create_dir_all(into).map_err(|error| Error::write(into, error))?;
    let mut written = Vec::new();
    for (name, figure) in figures {
        written.extend(figure::file::save(&figure, &into.join(name))?);
    }
    Ok(written)
}
