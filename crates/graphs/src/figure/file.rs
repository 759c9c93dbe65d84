//! Writes a chart as PNG and SVG.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use plotters::prelude::*;

use super::Figure;
use super::layout::{SIZE, layout};
use super::paint::paint;
use super::pen::{self, FontMetrics, Pen, SUPERSAMPLING};
use crate::error::Error;

/// Writes `path` with the extensions `.png` and `.svg`, and returns both paths.
pub(crate) fn save(figure: &Figure, path: &Path) -> Result<[PathBuf; 2], Error> {
    let with_extension = |extension: &str| {
        let mut name = path.as_os_str().to_owned();
        name.push(extension);
        PathBuf::from(name)
    };
    let (png, svg) = (with_extension(".png"), with_extension(".svg"));
    write_png(&png, &pixels(figure)?)?;
    std::fs::write(&svg, render_svg(figure)?).map_err(|error| Error::write(&svg, error))?;
    Ok([png, svg])
}

fn supersampled_size() -> (u32, u32) {
    (SIZE.0 * SUPERSAMPLING, SIZE.1 * SUPERSAMPLING)
}

/// Renders the chart as RGB pixels.
fn pixels(figure: &Figure) -> Result<Vec<u8>, Error> {
    let (width, height) = supersampled_size();
    let mut large = vec![0xff; (width * height * 3) as usize];
    {
        let surface = BitMapBackend::with_buffer(&mut large, (width, height)).into_drawing_area();
        let pen = Pen {
            surface: &surface,
            metrics: FontMetrics::PIXELS,
        };
        paint(&pen, figure, &layout(figure, &pen::width))?;
        surface.present().map_err(pen::failed)?;
    }
    Ok(downsample(&large, width as usize))
}

/// Downsamples the supersampled image by averaging.
fn downsample(large: &[u8], width: usize) -> Vec<u8> {
    let factor = SUPERSAMPLING as usize;
    let row_bytes = width * 3;
    let mut pixels = Vec::with_capacity(large.len() / (factor * factor));
    for rows in large.chunks_exact(row_bytes * factor) {
        for column in (0..width).step_by(factor) {
            for channel in 0..3 {
                let mut sum = 0_u32;
                for row in 0..factor {
                    let start = row * row_bytes + column * 3 + channel;
                    let values = (0..factor).map(|at| u32::from(rows[start + at * 3]));
                    sum += values.sum::<u32>();
                }
                let mean = sum / (SUPERSAMPLING * SUPERSAMPLING);
                pixels.push(u8::try_from(mean).expect("the mean of bytes fits in a byte"));
            }
        }
    }
    pixels
}

fn write_png(path: &Path, pixels: &[u8]) -> Result<(), Error> {
    let file = File::create(path).map_err(|error| Error::write(path, error))?;
    let mut encoder = png::Encoder::new(BufWriter::new(file), SIZE.0, SIZE.1);
    encoder.set_color(png::ColorType::Rgb);
    encoder.set_depth(png::BitDepth::Eight);
    let written = encoder.write_header().and_then(|mut writer| {
        writer.write_image_data(pixels)?;
        writer.finish()
    });
    written.map_err(|error| Error::write(path, error))
}

fn render_svg(figure: &Figure) -> Result<String, Error> {
    let (width, height) = supersampled_size();
    let mut svg = String::new();
    {
        let surface = SVGBackend::with_string(&mut svg, (width, height)).into_drawing_area();
        surface.fill(&WHITE).map_err(pen::failed)?;
        let pen = Pen {
            surface: &surface,
            metrics: FontMetrics::SVG,
        };
        paint(&pen, figure, &layout(figure, &pen::width))?;
        surface.present().map_err(pen::failed)?;
    }
    // Display the supersampled drawing at the same size as the PNG.
    let drawn = format!("width=\"{width}\" height=\"{height}\" viewBox");
    let displayed = format!("width=\"{}\" height=\"{}\" viewBox", SIZE.0, SIZE.1);
    Ok(svg.replacen(&drawn, &displayed, 1))
}
